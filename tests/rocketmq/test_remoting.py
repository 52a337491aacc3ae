"""RocketMQ's unmodified Java clients of the remoting protocol, against three nodes. One short case runs in CI."""

import json
import secrets
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from itertools import count

import pytest

from tallymq import Tally
from tests.rocketmq.drivers import REMOTING, ClientError, Driver
from tests.support.gateways import running_gateways
from tests.support.ports import free_port
from tests.support.rocketmq import RemotingWorld, command_line, remoting_cluster
from tests.support.waiting import wait_for

pytestmark = pytest.mark.needs_java


@pytest.fixture(scope="module")
def deployment(tmp_path_factory):
    with remoting_cluster(tmp_path_factory.mktemp("remoting")) as found:
        yield found


@pytest.fixture(scope="module", params=REMOTING)
def java(request, deployment, tmp_path_factory):
    with Driver(request.param, tmp_path_factory.mktemp(request.param), endpoints=deployment[1]) as driver:
        yield driver


@pytest.fixture
def world(deployment, java):
    with Tally(deployment[0].url, compression="zstd") as tally:
        world = RemotingWorld(java, tally, queues=2)
        world.start("producer")
        yield world
        java("shutdown")
        java.printed("checked")


@pytest.mark.soak
def test_a_java_program_sends_in_transactions_and_consumes_with_retries(tmp_path):
    with ExitStack() as stack:
        cluster, endpoints = stack.enter_context(remoting_cluster(tmp_path / "nodes", 1))
        java = stack.enter_context(Driver("java4", tmp_path, endpoints=endpoints))
        world = RemotingWorld(java, stack.enter_context(Tally(cluster.url)), queues=2)
        world.start("producer")
        for body in ("rollback", "rollback silent", "commit", "commit silent"):
            world.send(body, "transaction")
        world.send("flaky")
        world.start("push")
        # A send-back has a fixed 5 s, so on a busy machine the client may repeat a delivery.
        expected, found = {("commit", 0), ("commit silent", 0), ("flaky", 0), ("flaky", 1)}, set()
        while found < expected:
            found |= {(each["body"], each["retries"]) for each in world.pushed(1)}
        wait_for("the checks", lambda: not world.in_doubt())
        world.wait_for_no_lag()
        assert found | {(each["body"], each["retries"]) for each in java.printed("pushed")} == expected


@pytest.mark.soak
def test_every_kind_of_send_arrives_with_its_fields(world):
    fields = {"tag": "new", "keys": "a b", "flag": 7, "properties": {"region": "東京"}}
    sent = world.send("sync", "select", queue=1, **fields)
    assert (sent["queue"], sent["offset"]) == (1, 0)
    world.start("push")
    (got,) = world.pushed(1)
    assert [got[name] for name in ("id", "queue", "offset", "tag", "keys", "flag")] == [
        sent["id"],
        1,
        0,
        "new",
        "a b",
        7,
    ]
    assert got["properties"]["region"] == "東京"
    for mode in ("async", "oneway", "twice"):
        world.send(mode, mode)
    world.send(mode="batch", bodies=["first", "second"])
    assert world.bodies(6) == ["async", "first", "oneway", "second", "twice", "twice"]
    for algorithm in ("ZLIB", "LZ4", "ZSTD"):
        world.start("producer", algorithm, compression=algorithm)
        world.send(body := secrets.token_hex(200_000), name=algorithm)
        assert world.bodies(1) == [body]
    world.send("level", level=1)
    world.send("timer", properties={"TIMER_DELAY_MS": "1000"})
    assert [each["stored_ms"] - each["born_ms"] >= 900 for each in world.pushed(2)] == [True, True]
    with pytest.raises(ClientError, match="No route info"):
        world.java("send", name="producer", topic="missing", body="lost")


@pytest.mark.soak
def test_messages_cross_to_the_sdk_and_back(world):
    sent = world.send(body := "x" * 10_000, tag="new", keys="a b", properties={"region": "eu"})
    with world.tally.receive(world.topic, group="sdk") as receiver:
        got = next(receiver)
    assert (got.body, got.tag, sorted(got.keys)) == (body.encode(), "new", ["a", "b"])
    assert (got.headers["region"], got.headers["rocketmq-message-id"]) == (b"eu", sent["id"].encode())
    published = world.tally.publish(world.topic, body.encode(), tag="old", keys=["c"], headers={"region": "us"})
    world.start("push", tags="old")
    (got,) = world.pushed(1)
    assert (got["body"], got["keys"], got["properties"]["region"], got["id"]) == (body, "c", "us", published.id)


@pytest.mark.soak
def test_another_producer_of_the_group_answers_for_one_that_has_gone(world):
    sent = world.send("unknown", "transaction")
    assert world.java.next("checked", world.topic)["properties"]["UNIQ_KEY"] == sent["id"]
    world.start("producer", "stranger", group="others", survivor=True)
    world.send("plain", name="stranger")
    world.java("shutdown", name="producer")
    world.start("producer", "survivor", survivor=True)
    world.send("plain", name="survivor")
    world.start("push")
    assert world.bodies(3) == ["plain", "plain", "unknown"]
    assert {each["client"] for each in world.java.printed("checked")} - {"producer"} == {"survivor"}


@pytest.mark.soak
def test_broadcast_consumers_each_get_what_their_filter_selects(world):
    for number in range(4):
        world.send(str(number), tag="even" if number % 2 == 0 else "odd", properties={"n": str(number)})
    world.start("push", "tags", mode="broadcast", tags="even || none")
    world.start("push", "sql", mode="broadcast", where="n > 0 AND TAGS = 'odd'")
    found = sorted((each["client"], each["body"]) for each in world.pushed(4))
    assert found == [("sql", "1"), ("sql", "3"), ("tags", "0"), ("tags", "2")]
    assert world.group not in world.tally.admin.list_groups()
    with pytest.raises(ClientError, match="ILLEGAL_FILTER"):
        world.start("push", "wrong", where="n >")


@pytest.mark.soak
@pytest.mark.parametrize("mode", ["subscribe", "assign"])
def test_a_lite_pull_consumer_seeks_and_continues_from_its_commit(world, mode):
    for number in range(4):
        world.send(str(number), "select", queue=0)
    world.start("lite", mode=mode)
    found = world.poll(4)
    assert [each["body"] for each in found] == list("0123")
    assert world.java("offset_at", name="lite", topic=world.topic, time_ms=found[-1]["stored_ms"] + 1) == 4
    world.java("seek", name="lite", topic=world.topic, offset=2)
    assert [each["body"] for each in world.poll(2)] == list("23")
    world.java("commit", name="lite")
    world.java("shutdown", name="lite")
    world.send("4", "select", queue=0)
    world.start("lite", mode=mode)
    assert [each["body"] for each in world.poll(1)] == ["4"]


@pytest.mark.soak
def test_push_consumers_divide_the_queues_and_take_over(world):
    def reader_of(queue):
        world.send(body := secrets.token_hex(4), "select", queue=queue)
        while (got := world.pushed(1)[0])["body"] != body:
            pass
        return got["client"]

    world.start("push", "first")
    world.start("push", "second")
    wait_for("one queue for each", lambda: {reader_of(0), reader_of(1)} == {"first", "second"})
    world.java("shutdown", name="first")
    assert [reader_of(0), reader_of(1)] == ["second", "second"]
    world.wait_for_no_lag()


@pytest.mark.soak
@pytest.mark.parametrize("mode", ["concurrent", "orderly"])
def test_a_failing_message_becomes_a_dead_letter_and_the_group_is_redriven_and_reset(world, mode):
    sent = world.send("fail", "select", queue=0)
    world.start("push", mode=mode, retries=2)
    assert [(each["id"], each["retries"]) for each in world.pushed(3)] == [(sent["id"], n) for n in range(3)]
    wait_for("the dead letter", world.dead_letters)
    world.wait_for_no_lag()
    assert world.tally.admin.redrive_dead_letters(world.group, world.topic) == 1
    assert [each["retries"] for each in world.pushed(3)] == [0, 1, 2]
    wait_for("the dead letter", world.dead_letters)
    since = datetime.now(UTC)
    world.send("again", "select", queue=1)
    assert world.bodies(1) == ["again"]
    world.wait_for_no_lag()
    world.tally.admin.reset_group(world.group, world.topic, to=since)
    assert world.bodies(1) == ["again"]
    world.wait_for_no_lag()


@pytest.mark.soak
@pytest.mark.parametrize("language", REMOTING)
def test_a_tenant_signs_its_requests_over_tls_to_a_gateway(tmp_path, language):
    (tmp_path / "secrets.key").write_text(secrets.token_hex(32))
    with ExitStack() as stack:
        cluster, _ = stack.enter_context(remoting_cluster(tmp_path / "nodes", secrets_key=tmp_path / "secrets.key"))
        certificates, address = tmp_path / "nodes" / "certs", f"127.0.0.1:{free_port()}"
        tls = {"server_certificate": certificates / "node-1.pem", "server_key": certificates / "node-1-key.pem"}
        stack.enter_context(running_gateways(cluster, settings={"listen_rocketmq_remoting": address} | tls))
        command_line(cluster, "tenant", "create", "acme")
        command_line(cluster, "topic", "create", "acme/orders")
        key = json.loads(command_line(cluster, "user", "create", "acme/shop", "--signing"))
        for role in ("producer", "consumer"):
            command_line(cluster, "acl", "grant", "acme/shop", "--role", role, "--tenant", "acme")
        command_line(cluster, "auth", "enable")
        signed = {"endpoints": address, "tls": True, "namespace": "acme", "key_id": key["key_id"]}
        java = stack.enter_context(Driver(language, tmp_path, secret=key["secret"], **signed))
        java("producer", name="producer", group="shop", topic="orders")
        bodies = [secrets.token_hex(1_000_000), "commit silent", "flaky"]
        for body in bodies:
            java("send", name="producer", topic="orders", body=body, mode="transaction" if "commit" in body else "")
        java("push", name="push", topic="orders", group="readers")
        assert sorted(java.next("pushed", "orders")["body"] for _ in range(4)) == sorted([*bodies, "flaky"])
        forger = stack.enter_context(Driver(language, tmp_path, secret=key["secret"][::-1], **signed))
        with pytest.raises(ClientError, match="UNAUTHENTICATED"):
            forger("producer", name="producer", group="shop", topic="orders")


@pytest.mark.soak
@pytest.mark.parametrize("language", REMOTING)
def test_killing_each_node_loses_no_commit_delivers_no_rollback_and_keeps_the_order(tmp_path, language):
    with ExitStack() as stack:
        cluster, endpoints = stack.enter_context(remoting_cluster(tmp_path / "nodes"))
        java = stack.enter_context(Driver(language, tmp_path, endpoints=endpoints))
        world = RemotingWorld(java, stack.enter_context(Tally(cluster.url)), queues=4)
        world.start("producer")
        for name in ("orderly-1", "orderly-2"):
            world.start("push", name, mode="orderly", tags="ordered")
        world.start("push", "concurrent", group="concurrent", tags="half")
        committed, numbers = set(), count()

        def until_sent(body, mode, **options):
            def send():
                with suppress(ClientError):
                    return world.send(body, mode, **options)

            wait_for("a send to succeed", send, 120)

        def work(steps):
            for _ in range(steps):
                number = next(numbers)
                until_sent(str(number), "select", queue=number % 4, tag="ordered")
                body = f"{'rollback' if number % 3 == 0 else 'commit'} {number}{' silent' * (number % 5 == 0)}"
                until_sent(body, "transaction", tag="half")
                committed.update([body] if body.startswith("commit") else [])

        for node in cluster.nodes:
            work(20)
            node.kill()
            work(20)
            node.start()
            node.wait_ready()
        total, delivered, expected = next(numbers), set(), list(range(4))
        while delivered != committed or min(expected) < total:
            (got,) = world.pushed(1)
            if got["client"] == "concurrent":
                assert got["body"] in committed
                delivered.add(got["body"])
            else:
                # A consumer that takes over repeats what was not committed, but passes over nothing.
                number = int(got["body"])
                assert number <= expected[number % 4]
                expected[number % 4] = max(expected[number % 4], number + 4)
        wait_for("the checks", lambda: not world.in_doubt(), 120)
        wait_for("the committed offsets", lambda: world.tally.admin.describe_group("concurrent").lag == 0, 120)
        assert {each["body"] for each in java.printed("pushed") if each["client"] == "concurrent"} <= committed
