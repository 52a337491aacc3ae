"""The run-time surface of a node with every optional feature: users, tenants, webhooks, a mirror and a gateway."""

import json
import re
from pathlib import Path

from tallymq import Tally
from tests.compatibility import surface_peers
from tests.compatibility.cli import Cli, succeeds
from tests.compatibility.device import Device
from tests.compatibility.endpoint import Endpoint
from tests.compatibility.surface_apply import apply
from tests.compatibility.surface_databases import database_commands
from tests.compatibility.surface_http import http_api
from tests.compatibility.surface_observed import NotingCli, json_shape, metrics, read
from tests.support.gateways import create_gateway
from tests.support.nodes import Cluster, Node
from tests.support.ports import free_port
from tests.support.receiver import SECRET
from tests.support.waiting import wait_for

SETTINGS = {"cluster": "site", "shards": 2, "segment_bytes": 1 << 20, "ballast_bytes": 0, "free_bytes_min": 0}
# Only `show` is repeated until a webhook or a mirror has started.
PASSING_STATE = re.compile(r"(output `(webhook|mirror) (?!show)|reply `GET webhooks).*state values$")
FEATURE_WORDS = ("mirror", "webhook", "tenant", "quota", "mqtt", "remoting", "gateway", "audit")
# Samples of these appear only some time after their cause.
LATE_METRICS = ("mirror_lag_messages", "webhook_up", "webhook_requests_total", "tenant_usage", "tenant_quota")


def features(folder: Path, source: str) -> dict:
    """Use the remaining commands and the HTTP API. The mirror copies the topic "orders" from the servers `source`."""
    (folder / "calls").mkdir(parents=True)
    (folder / "secrets").write_text("k" * 32)
    with Endpoint() as endpoint:
        settings = SETTINGS | {"secrets_key": folder / "secrets", "webhook_targets": endpoint.address}
        settings |= {name: f"127.0.0.1:{free_port()}" for name in ("listen_mqtt", "listen_rocketmq_remoting")}
        cluster = Cluster.create(folder, 1, settings)
        node, gateway = cluster.nodes[0], create_gateway(cluster)
        with Cluster([node, gateway]):
            for server in (node, gateway):
                server.program, server.environment = surface_peers.PROGRAM, surface_peers.environment(folder / "calls")
                server.start()
            cli = NotingCli(node.client_address)
            _offline(cli, folder)
            node.wait_ready()
            gateway.wait_ready()
            cli.note("mirror create copy --topic orders --group following --from", source)
            _use_expiring_key(cli)
            _topics_and_groups(cli)
            _dead_letters(cli)
            _unfinished(cli)
            _departures(cli)
            _purges(cli)
            _tenants(cli)
            found = _webhooks(cli, endpoint, folder)
            found |= apply(cli, folder / "apply")
            _expiring_key(cli)
            found |= http_api(node.metrics_port)
            _backups(cli, folder / "backups")
            found |= _status(cli, node, gateway)
            found |= database_commands(cli, folder)
            _devices(cli, settings["listen_mqtt"])
            cli.note("shard sync-time 0 --yes", until=succeeds)
            cli.note("cluster finish-upgrade --yes", until=succeeds)
            _users(cli, node)
    found |= cli.found | surface_peers.peer_calls(folder / "calls")
    return {name: fact for name, fact in found.items() if not PASSING_STATE.match(name)}


def _offline(cli: NotingCli, folder: Path) -> None:
    cli.note("cluster init a.example b.example c.example --out", folder / "init")
    cli.note("plan --reference --rate 1000 --disk 1TiB")
    cli.note("plan --reference --rate 1000 --clients 500")
    cli.note("plan --reference --rate 1000 --topics 2 --beside")
    for line in ("context add test", "context use test", "context list", "context remove test"):
        cli.note(line)


def _topics_and_groups(cli: NotingCli) -> None:
    cli.note("topic create jobs --queues 1 --dedup-window 1h --class bulk")
    cli.note("topic create urgent --priority")
    cli.note("topic update urgent --retention 1d --max-rate 100 --dry-run")
    cli.note("topic update urgent --retention 1d --max-rate 100 --yes")
    cli.note("message publish jobs one --key k --tag t --header name=value --request-id r")
    cli.note("message publish jobs two --key k")
    delayed = cli.note("message publish jobs later --delay 1h")["message_id"]
    cli.note("message list jobs --delayed")
    cli.note("message cancel", delayed)
    cli.note("message find jobs --key k")
    cli.note("message get jobs --queue 0 --offset 0")
    cli.note("group create workers --attempts 3 --lease 1m")
    cli.note("message consume jobs --group workers --count 2")
    cli.note("message consume jobs --broadcast --start-at earliest --count 2")
    cli.note("group update workers --topic jobs --max-rate 100 --tags t")
    cli.note("group update workers --keep-dead-letters 30d")
    cli.note("group create slow --max-rate 20/m")
    cli.note("group pause workers")
    cli.note("group reset workers jobs --to earliest --dry-run")
    cli.note("group reset workers jobs --to earliest --yes")
    cli.note("group reset workers jobs --to earliest --until 1 --reapply --dry-run")
    cli.note("group start successors jobs --like workers --dry-run", "--tags", "t", until=succeeds)
    cli.note("group start successors jobs --like workers", "--tags", "t", until=succeeds)
    cli.note("group resume workers")


def _dead_letters(cli: NotingCli) -> None:
    with Tally(f"tally://{cli.server}") as tally:
        for message in tally.receive("jobs", group="strict", limit=2):
            message.reject("unwanted")
    letters = cli.note("dead-letter list strict jobs", until=lambda code, letters: code == 0 and len(letters) == 2)
    first = letters[0]["message_id"]
    cli.note("message trace k --topic jobs")
    cli.note("message trace missing --topic jobs")
    cli.note("dead-letter show strict jobs", first)
    cli.note("dead-letter redrive strict jobs --dry-run")
    cli.note("dead-letter redrive strict jobs --dry-run --skip-overtaken")
    cli.note("dead-letter redrive strict jobs --dry-run --include-overtaken")
    cli.note("dead-letter redrive strict jobs --yes --id", first)
    cli.note("dead-letter delete strict jobs --yes")


def _unfinished(cli: NotingCli) -> None:
    cli.note("topic create failing --queues 1 --beside jobs")
    cli.run("message publish failing one --key k")
    with Tally(f"tally://{cli.server}") as tally:
        for message in tally.receive("failing", group="patient", limit=1):
            message.nack(delay="1h", reason="not now")
    cli.note("group unfinished patient", until=lambda code, found: code == 0 and found and found[0]["error"])
    cli.note("group retry patient")
    cli.note(f"group retry patient --id {'0' * 32}")


def _departures(cli: NotingCli) -> None:
    cli.note("group create leaving --topic jobs --attempts 3")
    cli.note("group show leaving")
    cli.note("group update leaving --topic jobs --remove-override")
    cli.note("group update leaving --remove-override")
    for line in ("jobs --dry-run", "jobs", "jobs --yes", "urgent --yes"):
        cli.note(f"group leave leaving {line}")
    cli.note("group leave missing jobs --yes")


def _purges(cli: NotingCli) -> None:
    cli.run("topic create flood --queues 1")
    cli.note("group create early --topic flood")
    cli.run("message publish flood now")
    cli.run("message publish flood later --delay 1h")
    for options in ("--dry-run", "--yes", "--delayed --yes"):
        cli.note(f"topic purge flood {options}")
    cli.note("cluster erase --yes", until=succeeds)


def _tenants(cli: NotingCli) -> None:
    cli.note("tenant create acme --max-rate 1000")
    cli.note("tenant update acme --max-byte-rate 1MB/s --max-stored 1GiB --max-topics 1 --max-in-doubt 9")
    cli.note("topic create acme/one")
    cli.note("user create acme/admin")
    cli.note("acl grant acme/admin --role admin --tenant acme")
    cli.note("user quota acme/admin --max-connections 5")
    for line in ("tenant list", "tenant show acme", "tenant usage acme", "tenant create idle"):
        cli.note(line)
    cli.note("tenant delete idle --yes")
    cli.note("tenant defaults --max-groups 100")
    cli.note("user defaults --max-connections 100")


def _webhooks(cli: NotingCli, endpoint: Endpoint, folder: Path) -> dict:
    (folder / "secret").write_text(SECRET)
    url, secret = f"http://{endpoint.address}", ("--secret-file", folder / "secret")
    cli.note("topic create hooked --order key --queues 1")
    cli.note("webhook create hooked --group hook", f"{url}/messages", *secret)
    cli.note("webhook create --checks hook", f"{url}/checks", *secret)
    cli.note("message publish hooked 1 --key k --tag t --header name=value")
    with Tally(f"tally://{cli.server}", group="hook", check_after_s=1) as tally:
        tally.prepare("jobs", {"amount": 1}, key="k")
    found = {}
    for path in ("/messages", "/checks"):
        headers, event = endpoint.first(path)
        ours = sorted(name for name in headers if name.startswith(("webhook-", "idempotency-")))
        found |= json_shape(f"webhook {path}", event) | {f"webhook {path} headers": {"at_least": ours}}
    return found


def _backups(cli: NotingCli, url: Path) -> None:
    for line in ("create", "create", "list", "verify", "prune --keep 1 --dry-run", "prune --keep 1 --yes"):
        cli.note(f"backup {line}", url, until=succeeds)


def _status(cli: NotingCli, node: Node, gateway: Node) -> dict:
    cli.note("mirror show copy", until=lambda code, mirror: code == 0 and mirror["state"] == "running")
    cli.note("webhook show hook", until=lambda code, webhook: code == 0 and webhook["state"] == "active")
    for line in ("mirror list", "webhook list", "node list --gateways"):
        cli.note(line)

    def page():
        text = read(node.metrics_port, "/metrics")
        return all(f"tallymq_{name}{{" in text for name in LATE_METRICS) and text

    found = metrics("feature metric", wait_for("the features' metrics", page, pause_s=0.25))
    found = {name: fact for name, fact in found.items() if any(word in name for word in FEATURE_WORDS)}
    found |= metrics("gateway metric", read(gateway.metrics_port, "/metrics"))
    found |= json_shape("gateway /health", json.loads(read(gateway.metrics_port, "/health").splitlines()[1]))
    cli.note("webhook update hook --concurrency 2 --pause")
    cli.note("webhook rotate-secret hook")
    cli.note("webhook resume")
    cli.note("webhook delete hook --yes")
    cli.note("mirror delete copy --yes")
    return found


def _devices(cli: NotingCli, address: str) -> None:
    key = cli.note("user create lamp --expires-after 1d")["access_key"]
    cli.run("topic create home --queues 1")
    cli.note("acl grant lamp --role producer --mqtt-topic home/#")
    with Device(address, "lamp", key) as lamp:
        lamp.publish("home/lamp", "on", retain=True)
        (session,) = cli.note("mqtt sessions")
        cli.note("connection list --client-id lamp")
        cli.note("connection close --client-id lamp --yes")
    cli.note("mqtt delete-session --yes", session["session_id"])
    cli.note("mqtt retained home")
    cli.note("mqtt delete-retained home home/lamp --yes")
    cli.note("user suspend lamp")
    cli.note("user resume lamp")
    cli.run("user delete lamp --yes")


def _use_expiring_key(cli: NotingCli) -> None:
    """A periodic scan finds the use, so it comes long before `_expiring_key`."""
    key = cli.run("user create ageing --expires-after 1d")["access_key"]
    Cli(cli.server, key).run("topic list")


def _expiring_key(cli: NotingCli) -> None:
    """Wait for the scan before anything lists the users, whose shape depends on it."""
    cli.note("user show ageing", until=lambda code, user: code == 0 and user["expiring"])


def _users(cli: NotingCli, node: Node) -> None:
    key = cli.note("user create shop --signing")
    cli.note("user add-key shop")
    cli.note("acl grant shop --role producer --topic jobs --producer-group shop")
    for line in ("user list", "user show shop", "acl list", "acl revoke shop --permission publish --topic jobs"):
        cli.note(line)
    cli.note("user delete-key shop", key["key_id"])
    administrator = cli.note("auth enable")
    cli.note("topic create denied")
    cli.credential = administrator["access_key"]
    for line in ("auth status", "auth whoami", "auth can-i publish --topic jobs", "audit list --changes"):
        cli.note(line)
    cli.note("auth can-i publish --topic jobs --as shop")
    cli.note("audit list --denied", until=lambda code, records: code == 0 and records)
    cli.note("user delete shop --yes")
    cli.note("auth recover --admin rescuer --data", node.data)
    cli.note("auth disable --yes")
