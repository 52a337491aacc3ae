"""The unmodified rocketmq-client-go, against three nodes. Its intervals are fixed, so a failover takes up to a minute.

Unlike Java's client, it asks its name servers in turn, and so spreads the requests of one consumer over all nodes.
"""

import json
import secrets
from contextlib import ExitStack, suppress
from itertools import count

import pytest

from tallymq import Tally
from tests.rocketmq.drivers import ClientError, Driver
from tests.support.rocketmq import RemotingWorld, command_line, remoting_cluster
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.soak, pytest.mark.needs_go]
WAIT_S = 180


@pytest.fixture
def deployment(tmp_path):
    (tmp_path / "secrets.key").write_text(secrets.token_hex(32))
    with remoting_cluster(tmp_path / "nodes", secrets_key=tmp_path / "secrets.key") as found:
        yield found


@pytest.fixture
def world(deployment, tmp_path):
    cluster, endpoints = deployment
    with Driver("go", tmp_path, endpoints=endpoints) as go, Tally(cluster.url) as tally:
        world = RemotingWorld(go, tally, queues=4)
        world.start("producer", group="plain")
        world.start("producer", "halves", group="halves", mode="transaction")
        yield world


def test_sends_and_transactions_arrive_and_failures_become_dead_letters(world):
    sent = world.send("sync", tag="new", keys="a b", key="k", properties={"region": "東京"})
    world.start("push", retries=1)
    (got,) = world.pushed(1)
    assert [got[name] for name in ("id", "queue", "offset")] == [sent["id"], sent["queue"], 0]
    assert (got["tag"], got["keys"].split(), got["properties"]["region"]) == ("new", ["a", "b"], "東京")
    world.send("oneway", "oneway")
    world.send(mode="batch", bodies=["first", "second"])
    world.send(compressed := "x" * 100_000)
    world.send("later", properties={"DELAY": "1"})
    for body in ("rollback", "rollback silent", "commit", "commit silent"):
        world.send(body, "transaction", "halves")
    assert world.bodies(7) == ["commit", "commit silent", "first", "later", "oneway", "second", compressed]
    world.send("fail", tag="bad")
    assert [each["retries"] for each in world.pushed(2)] == [0, 1]
    world.start("push", "orderly", group="orderly", mode="orderly", tags="bad", retries=1)
    assert [each["retries"] for each in world.pushed(2)] == [0, 1]
    wait_for("the dead letter", world.dead_letters)
    wait_for("the orderly dead letter", lambda: list(world.tally.admin.list_dead_letters("orderly", world.topic)))
    wait_for("the checks", lambda: not world.in_doubt())
    world.wait_for_no_lag()


def test_a_tenant_signs_its_requests(deployment, tmp_path):
    cluster, endpoints = deployment
    command_line(cluster, "tenant", "create", "acme")
    command_line(cluster, "topic", "create", "acme/orders")
    key = json.loads(command_line(cluster, "user", "create", "acme/shop", "--signing"))
    for role in ("producer", "consumer"):
        command_line(cluster, "acl", "grant", "acme/shop", "--role", role, "--tenant", "acme")
    command_line(cluster, "auth", "enable")
    signed = {"endpoints": endpoints, "namespace": "acme", "key_id": key["key_id"]}
    with ExitStack() as stack:
        go = stack.enter_context(Driver("go", tmp_path, secret=key["secret"], **signed))
        go("producer", name="producer", group="shop", mode="transaction")
        for body in ("commit silent", "commit flaky"):
            go("send", name="producer", topic="orders", body=body, mode="transaction")
        go("push", name="push", topic="orders", group="readers")
        bodies = sorted(go.next("pushed", "orders")["body"] for _ in range(3))
        assert bodies == ["commit flaky", "commit flaky", "commit silent"]
        forger = stack.enter_context(Driver("go", tmp_path, secret=key["secret"][::-1], **signed))
        forger("producer", name="producer", group="shop")
        with pytest.raises(ClientError):
            forger("send", name="producer", topic="orders", body="forged")


def test_killing_each_node_loses_no_commit_or_retry_delivers_no_rollback_and_keeps_the_order(deployment, world):
    for name in ("orderly-1", "orderly-2"):
        world.start("push", name, mode="orderly", tags="ordered")
    world.start("push", "concurrent", group="concurrent", tags="half")
    committed, delivered, numbers, expected = set(), set(), count(), list(range(4))

    def until_sent(*arguments, **options):
        def send():
            with suppress(ClientError):
                return world.send(*arguments, **options)

        wait_for("a send to succeed", send, WAIT_S, pause_s=0.5)

    def work():
        for _ in range(20):
            number = next(numbers)
            until_sent(str(number), key=str(number % 4), tag="ordered")
            body = f"{'rollback' if number % 3 == 0 else 'commit'} {number} {'flaky' if number % 2 else 'silent'}"
            until_sent(body, "transaction", "halves", tag="half")
            committed.update([body] if body.startswith("commit") else [])

    def is_complete():
        for got in world.java.printed("pushed"):
            if got["client"] != "concurrent":
                # A consumer that takes over repeats what was not committed, but passes over nothing.
                number = int(got["body"])
                assert number <= expected[number % 4]
                expected[number % 4] = max(expected[number % 4], number + 4)
            else:
                assert got["body"] in committed
                delivered.update([got["body"]] if got["retries"] or "flaky" not in got["body"] else [])
        return delivered == committed and min(expected) >= total

    for node in deployment[0].nodes:
        work()
        node.kill()
        work()
        node.start()
        node.wait_ready()
    total = next(numbers)
    wait_for("every message", is_complete, WAIT_S, pause_s=0.5)
    wait_for("the checks", lambda: not world.in_doubt(), WAIT_S)
    wait_for("the committed offsets", lambda: world.tally.admin.describe_group("concurrent").lag == 0, WAIT_S)
    assert is_complete()
