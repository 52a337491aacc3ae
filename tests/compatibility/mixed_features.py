"""Uses the forwarded calls of every feature through each node and gateway, whatever versions they run."""

import asyncio
import contextlib
import itertools
from collections.abc import Iterator, Mapping
from pathlib import Path

from tests.compatibility import remoting
from tests.compatibility.cli import Cli
from tests.compatibility.device import Device
from tests.compatibility.endpoint import Endpoint
from tests.compatibility.http_client import Api
from tests.support.gateways import create_gateway
from tests.support.nodes import Cluster, Node
from tests.support.ports import free_port
from tests.support.receiver import SECRET
from tests.support.waiting import wait_for


def listen(server: Node, protocol: str) -> int:
    """Add a port for a protocol to a server's configuration, and return it."""
    port, file = free_port(), server.folder / "node.toml"
    file.write_text(f'listen_{protocol} = "127.0.0.1:{port}"\n{file.read_text()}')
    return port


class MixedFeatures:
    """A gateway of each version, each of which runs a webhook, and an MQTT session that moves between all servers.

    Create it before the nodes start.
    """

    def __init__(self, cluster: Cluster, versions: Mapping[str, Mapping[str, str]]) -> None:
        self._nodes, self._endpoints = cluster.nodes, {name: Endpoint() for name in versions}
        self.gateways = []
        for name, code in versions.items():
            self.gateways.append(create_gateway(cluster, name, {"webhook_targets": self._endpoints[name].address}))
            self.gateways[-1].environment = code
        servers = (*self._nodes, *self.gateways)
        self._mqtt = {server.name: f"127.0.0.1:{listen(server, 'mqtt')}" for server in servers}
        self._remoting = [listen(server, "rocketmq_remoting") for server in servers]
        self._labels = (f"visit-{number}" for number in itertools.count())
        self._published: list[str] = []
        self._key = ""

    @contextlib.contextmanager
    def running(self, folder: Path) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            stack.enter_context(Cluster(self.gateways))
            for gateway in self.gateways:
                gateway.start()
            cli = Cli(self._nodes[0].client_address)
            self._key = cli.run("user create app")["access_key"]
            cli.run("topic create home --queues 1")
            (folder / "secret").write_text(SECRET)
            for gateway in self.gateways:
                url = f"http://{stack.enter_context(self._endpoints[gateway.name]).address}/"
                gateway.wait_ready()
                cli.run(f"webhook create home {url} --group {gateway.name} --secret-file", folder / "secret")
            with Device(self._mqtt[self._nodes[0].name], "phone", self._key) as phone:
                phone.subscribe("home/#")
            yield

    def use(self) -> None:
        servers = [*self._nodes, *self.gateways]
        for server, following in zip(servers, [*servers[1:], servers[0]], strict=True):
            server.wait_ready()
            label = next(self._labels)
            # The HTTP API never redirects, so a server that does not lead a shard must forward the call.
            api = self._api(server, self._key)
            _administer(api, label)
            _exchange_messages(api, label, answers_check=server in self.gateways)
            _audit_and_delete(api, label)
            self._use_mqtt(server, following, label)
        for gateway in self.gateways:
            _use_native_api(Cli(gateway.client_address, self._key), next(self._labels))
            self._wait_for_webhook(self._endpoints[gateway.name])
        asyncio.run(self._use_remoting())

    def suspend_everywhere(self) -> None:
        """Once all nodes are upgraded, a suspension also holds on a released gateway."""
        cli = Cli(self._nodes[0].client_address)
        wait_for("the upgrade", lambda: self._api(self._nodes[0], "").send("POST users/app/suspend")[0].status == 200)
        for server in (*self._nodes, *self.gateways):
            api = self._api(server, self._key)
            wait_for("the suspension", lambda api=api: api.send("GET topics")[0].status == 401)
        cli.run("user resume app")

    def _api(self, server: Node, key: str) -> Api:
        return Api(f"{server.host}:{server.metrics_port}", key)

    def _use_mqtt(self, server: Node, following: Node, label: str) -> None:
        with Device(self._mqtt[server.name], "lamp", self._key) as lamp:
            lamp.publish("home/lamp", f'"{label}"', retain=True)
        self._published.append(label)
        with Device(self._mqtt[following.name], "phone", self._key) as phone:
            assert phone.is_resumed
            assert phone.receive(1) == [f'"{label}"']
            phone.subscribe("home/#")
            assert phone.receive(1) == [f'"{label}"'], "the retained message"

    async def _use_remoting(self) -> None:
        """Hand a group and a transaction from each server to the next."""

        async def hand_over(port: int, following: int) -> None:
            name = next(self._labels)
            self._api(self._nodes[0], self._key).call(f"PUT topics/{name}", {"queue_count": 1})
            await remoting.leave_work(port, "", name, check_after_s=1)
            assert await remoting.finish_work(following, "", name, 2) == {b"unread": 0, b"in doubt": 0}

        await asyncio.gather(*map(hand_over, self._remoting, self._remoting[1:] + self._remoting[:1], strict=False))

    def _wait_for_webhook(self, endpoint: Endpoint) -> None:
        wait_for("the webhook", lambda: {event["data"] for event in endpoint.events("/")} == set(self._published))


def _administer(api: Api, name: str) -> None:
    api.call(f"PUT tenants/{name}", {"quotas": {"topics": 7}})
    assert api.call(f"GET tenants/{name}")["tenant"]["quotas"]["topics"] == 7
    api.call(f"PUT topics/{name}", {"queue_count": 3, "spread": True})
    api.call(f"PUT groups/{name}", {"settings": {"attempts_max": 4}})
    assert api.call(f"GET groups/{name}")["group"]["settings"]["attempts_max"] == 4
    assert len(api.call("GET webhooks")["webhooks"]) == 2
    assert api.call("GET mirrors")["mirrors"] == []
    assert len(api.call("GET nodes")["nodes"]) == 3
    reply, problem = api.send("GET topics/missing")
    assert (reply.status, problem["name"]) == (404, "UNKNOWN_TOPIC")


def _exchange_messages(api: Api, name: str, *, answers_check: bool) -> None:
    """Send a transaction over all shards, and let one message be a dead letter for a while."""
    messages = [{"topic": name, "key": key, "body": key} for key in "abcdef"]
    half = api.call(
        "POST transactions",
        {"producer_group": name, "messages": messages, "request_id": name, "check_after_ms": 1000},
    )
    if answers_check:
        (check,) = wait_for("a check", lambda: api.call(f"POST producer-groups/{name}/checks?wait_ms=5000")["checks"])
        assert check["id"] == half["id"]
        api.call(f"POST transactions/{check['transaction_id']}/commit")
    else:
        api.call(f"POST transactions/{half['id']}/decision", {"commit": True, "operator": "tester", "reason": "test"})
    group = f"topics/{name}/groups/{name}"
    (dead,) = wait_for("a message", lambda: api.call(f"POST {group}/receive?wait_ms=5000&max_messages=1")["messages"])
    api.call("POST nack", {"receipts": [dead["receipt"]], "dead_letter": True, "reason": "unwanted"})
    # The list comes from a replica that may lag.
    letters = wait_for("the dead letter", lambda: api.call(f"GET {group}/dead-letters")["dead_letters"])
    assert [each["reason"] for each in letters] == ["unwanted"], letters
    page = {}
    while after := api.call(f"POST {group}/dead-letters/redrive", page)["next"]:
        page = {"after": after}
    assert sorted(each["body"] for each in api.take(name, name, 6)) == list("abcdef")


def _audit_and_delete(api: Api, name: str) -> None:
    # A group that has just polled is in use until its topic is gone.
    for kind in ("topics", "groups", "tenants"):
        api.call(f"DELETE {kind}/{name}")
    # The leader knows the caller only from the forwarded call.
    records = api.call(f"GET audit?resource={name}")["records"]
    assert {("app", "create_topic"), ("app", "delete_topic")} <= {(each["user"], each["action"]) for each in records}


def _use_native_api(cli: Cli, name: str) -> None:
    cli.run(f"topic create {name} --queues 1")
    cli.run(f"message publish {name} hello")
    assert [each["body"] for each in cli.run(f"message consume {name} --group {name} --count 1")] == ["hello"]
    cli.run(f"user create {name}")
    cli.run(f"acl grant {name} --role consumer --topic {name} --group {name}")
    assert len(cli.run(f"user show {name}")["grants"]) == 2
