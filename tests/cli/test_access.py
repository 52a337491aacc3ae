"""An operator secures a running cluster with the CLI, and SDK programs use it with the usual roles."""

import json
import queue
import urllib.request
from pathlib import Path

import grpc
import pytest

from tallymq import Decision, Retry, Tally, TallyError
from tallymq.proto import messaging_pb2 as messaging
from tallymq.proto.messaging_pb2_grpc import MessagingStub
from tests.support.gateways import running_gateways
from tests.support.nodes import Cluster
from tests.support.waiting import DEADLINE_S, wait_for

pytestmark = pytest.mark.long

SMALL = {"free_bytes_min": 0, "ballast_bytes": 0, "segment_bytes": 4 << 20, "shards": 3, "orphan_after_ms": 0}


@pytest.fixture
def cluster(tmp_path):
    with Cluster.create(tmp_path, 3, SMALL) as made:
        made.start()
        yield made


@pytest.fixture
def cli(bare_cli, cluster, monkeypatch):
    """Run a command line with a credential; check its exit code and return its JSON or its error's name."""

    def run(credential, line, code=0):
        with monkeypatch.context() as patch:
            patch.setenv("TALLYMQ_CREDENTIAL", credential)
            done = bare_cli("--server", cluster.addresses, "--timeout", "60s", "-o", "json", *line.split())
        assert done.code == code, done.err
        return (done.error["name"] or "") if '{"error"' in done.err else done.data

    return run


def open_streams(channel, key):
    """Open a check session, a subscription without credit and an idle stream of frames."""
    stub, options = MessagingStub(channel), {"metadata": [("authorization", f"Bearer {key}")], "timeout": DEADLINE_S}
    start = messaging.SubscribeStart(consumer_group="mailer", topic="orders", consumer=1)
    hello = messaging.SessionHello(producer_group="shop", instance=1)
    waiting = queue.SimpleQueue()

    def requests(*first):
        yield from first
        waiting.put(waiting.get())

    session = stub.Session(requests(messaging.SessionRequest(hello=hello)), **options)
    assert next(session).HasField("welcome")
    subscription = stub.Subscribe(requests(messaging.SubscribeRequest(start=start)), **options)
    return [session, subscription, stub.Produce(requests(), **options)], waiting


def test_a_cluster_migrates_to_roles_rotates_keys_and_revokes(cluster, cli):
    cli("", "topic create orders --queues 3")
    cli("", "topic create payroll")
    with Tally(cluster.url, group="shop", check_after_s=1) as before:
        before.prepare("orders", "prepared anonymously")
    admin = cli("", "auth enable --audit-only")["access_key"]
    shop, mailer = (cli(admin, f"user create {name}")["access_key"] for name in ("shop", "mailer"))
    cli(admin, "acl grant shop --role producer --topic orders --producer-group shop")
    cli(admin, "acl grant mailer --role consumer --topic order* --group mailer")
    cli("", "message publish payroll allowed")
    assert any("would be denied" in node.log.read_text() for node in cluster.nodes)
    assert cli(admin, "auth enable") == {"mode": "enforcing"}
    assert cli("", "topic list", 6) == "UNAUTHENTICATED"
    assert cli(shop, "topic delete orders --yes", 6) == "PERMISSION_DENIED"
    assert [each["name"] for each in cli(shop, "topic list")] == ["orders"]
    assert [each["granted"] for each in cli(shop, "auth can-i publish --topic orders,payroll", 6)] == [True, False]
    assert cli(shop, "cluster health", 6) == "PERMISSION_DENIED"
    assert cli(mailer, "message consume orders --group other -n 1", 6) == "PERMISSION_DENIED"
    assert cli(admin, "user delete admin --yes", 4) == "LAST_ADMINISTRATOR"

    received = queue.SimpleQueue()
    with running_gateways(cluster) as (gateway,):
        with (
            Tally(cluster.url, group="shop", credential=shop) as producer,
            Tally(f"tally://{gateway.client_address}", credential=mailer) as consumer,
        ):
            producer.check("orders")(lambda _half: Decision.COMMIT)
            consumer.consumer("orders", group="mailer", retry=Retry(3))(lambda message: received.put(message.body))
            producer.start()
            consumer.start()
            producer.prepare("orders", "committed").commit()
            assert {received.get(timeout=DEADLINE_S) for _ in range(2)} == {b"prepared anonymously", b"committed"}
            with pytest.raises(TallyError, match="shop lacks"):
                producer.publish("payroll", "denied")
            # The denied topic does not keep the client from finding others.
            cli(admin, "topic create orders.eu")
            cli(admin, "acl grant shop --permission publish --topic orders.eu")
            producer.publish("orders.eu", "allowed")
            with Tally(cluster.url, group="other", credential=shop) as stranger:
                stranger.check("orders")(lambda _half: Decision.ROLLBACK)
                with pytest.raises(TallyError, match="shop lacks decide on producer group other"):
                    stranger.start()

        cli(admin, "acl grant shop --role consumer --topic orders --group mailer")
        second = cli(admin, "user add-key shop")["access_key"]
        with cluster.nodes[0].channel() as direct, gateway.channel() as through:
            opened = [open_streams(channel, shop) for channel in (direct, through)]
            cli(admin, f"user delete-key shop {shop}")
            for calls, waiting in opened:
                assert [call.code() for call in calls] == [grpc.StatusCode.UNAUTHENTICATED] * 3
                waiting.put(None)
        assert cli(second, "auth whoami")["name"] == "shop"

    body = json.dumps({"grants": [{"permission": "describe", "kind": "cluster"}]}).encode()
    headers = {"Authorization": f"Bearer {admin}", "Content-Type": "application/json"}
    url = f"http://127.0.0.1:{cluster.nodes[1].metrics_port}/v1/users/jwt:grafana/grant"
    with urllib.request.urlopen(urllib.request.Request(url, body, headers), timeout=DEADLINE_S) as reply:
        assert json.load(reply)["user"]["grants"] == [{"permission": "describe", "kind": "cluster", "pattern": ""}]


@pytest.mark.soak
def test_a_node_that_missed_the_change_serves_nothing_and_its_disk_recovers_the_administrator(cluster, cli, bare_cli):
    cli("", "topic create orders --queues 1")
    message = cli("", "message publish orders private")
    # The nodes must know each other's versions, which they keep while one is down.
    cli("", "user create early")
    absent, *others = cluster.nodes
    absent.stop()
    lost = cli("", "auth enable")["access_key"]
    for node in others:
        node.kill()
    absent.start()

    def read():
        done = bare_cli(
            "--server", absent.client_address, "--timeout", "1s", "-o", "json", "message", "get", message["message_id"]
        )
        assert done.code != 0
        return done.error

    wait_for("the node to hold the call back", lambda: "catch up with shard 0" in read()["message"])
    others[0].start()
    wait_for("the node to catch up", lambda: read()["name"] == "UNAUTHENTICATED")

    assert cli("", f"auth recover --data {absent.data} --admin acme/ann", 4) == ""
    assert cli("", f"auth recover --data {absent.folder}", 2) == ""
    key = cli("", f"auth recover --data {absent.data}")["access_key"]
    assert cli(key, "auth status") == {"mode": "enforcing", "administrators": ["admin"]}
    assert cli(lost, "auth whoami", 6) == "UNAUTHENTICATED"
    assert not list(Path(absent.data).glob("recover*"))
