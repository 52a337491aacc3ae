"""The libraries on the simple API use added shards and batches, also if a reply is lost, and refuse an old server."""

import itertools
import re
from contextlib import ExitStack

import pytest

from tallymq import Tally
from tallymq.proto import broker_pb2_grpc
from tests.compatibility.releases import VERSION_0_4, code_of
from tests.conformance.broker import Broker, label_of
from tests.conformance.database import DIALECTS, Database
from tests.conformance.faults import Link
from tests.conformance.program import Program
from tests.conformance.rig import Rig
from tests.support import java, nodejs
from tests.support.nodes import Cluster
from tests.support.tcp_proxy import HangUp, TcpProxy

pytestmark = [pytest.mark.long, pytest.mark.needs_postgres]

COMMANDS = [
    pytest.param(lambda: [*nodejs.program("conformance"), "driver"], marks=pytest.mark.needs_npm, id="node"),
    pytest.param(
        lambda: [*java.program("programs.Conformance"), "plain"],
        marks=[pytest.mark.needs_java, pytest.mark.soak],
        id="java",
    ),
]


@pytest.fixture(params=COMMANDS)
def rig(request, tmp_path):
    """A client that reaches a node with four shards through a proxy."""
    program = Program(request.param(), tmp_path / "program.log")
    dialect = DIALECTS["postgresql"]
    with ExitStack() as stack:
        enter = stack.enter_context
        cluster = enter(Cluster.create(tmp_path, 1, {"shards": 4}))
        cluster.start()
        (node,) = cluster.nodes
        database = enter(Database(dialect, enter(dialect.server()), "bank0"))
        broker = Broker(enter(Tally(cluster.url)), broker_pb2_grpc.BrokerStub(enter(node.channel())), "shop")
        proxy = enter(TcpProxy(node.client_address))
        database_proxy = enter(TcpProxy(f"127.0.0.1:{database.server.port}"))
        stack.callback(program.kill)
        yield Rig(program, broker, database, Link(proxy), Link(database_proxy))


def test_publishes_use_added_shards_and_are_stored_once(rig):
    broker = rig.broker
    proxy = rig.broker_link.proxy
    broker.admin.create_topic("clicks", queues=1)
    broker.admin.update_topic("clicks", queues=4)
    rig.start(topic="")
    numbers = itertools.count()
    labels = []

    def publish(key=""):
        sender = rig.program.begin(f"click-{next(numbers)}")
        assert sender.run("publish", topic="clicks", key=key, label=sender.label) is None
        sender.send("return")
        assert sender.outcome() == "committed"
        labels.append(sender.label)

    def uses_all_queues():
        publish()
        return len({each.queue for each in broker.stored("clicks")}) == 4

    rig.wait_for("a message on each shard", uses_all_queues)
    for key in "abcdefgh":
        publish(key)
    rig.wait_for("the decisions", lambda: not broker.transactions("in_doubt"))

    def lose_the_reply(connection, is_request, chunk):
        if connection == 1 and not is_request and broker.transactions("in_doubt"):
            raise HangUp
        return chunk

    proxy.intercept = lose_the_reply
    publish()
    assert proxy.accepted >= 2

    rig.wait_for("the decisions", lambda: not broker.transactions("in_doubt"))
    assert sorted(map(label_of, broker.stored("clicks"))) == sorted(labels)
    assert {each.queue for each in broker.stored("clicks") if each.key} == {0}, "a key keeps its queue"


@pytest.mark.soak
def test_concurrent_publishes_are_stored_once(rig):
    broker = rig.broker
    proxy = rig.broker_link.proxy
    broker.admin.create_topic("clicks", queues=1)
    rig.start(topic="", pool_size=12)
    numbers = itertools.count()
    committed = []

    def publish_together():
        """One sender is refused and one rolls back, so a mix-up of results would show."""
        senders = [rig.program.begin(f"click-{next(numbers)}") for _ in range(8)]
        refused, undone = senders[3:5]
        with rig.program.paused():
            for sender in senders:
                sender.send("publish", topic="missing" if sender is refused else "clicks", key="k", label=sender.label)
        for sender in senders:
            error = rig.program.wait_for("the publish", sender.take_ready).get("error")
            assert "UNKNOWN_TOPIC" in error if sender is refused else error is None
        for sender in senders:
            sender.send("throw" if sender in (refused, undone) else "return")
        committed.extend(sender.label for sender in senders if sender.outcome() == "committed")
        rig.wait_for("the decisions", lambda: not broker.transactions("in_doubt"))

    def lose_the_reply_to_a_batch(connection, is_request, chunk):
        positions = set(re.findall(rb"[0-9a-f]{24}0000000([0-7])", chunk))
        if connection == 1 and not is_request and len(positions) > 1:
            raise HangUp
        return chunk

    proxy.intercept = lose_the_reply_to_a_batch
    rig.wait_for("a lost reply", lambda: publish_together() or proxy.accepted >= 2)
    assert len(committed) == next(numbers) // 8 * 6
    assert sorted(map(label_of, broker.stored("clicks"))) == sorted(committed)


@pytest.mark.soak
@pytest.mark.needs_release
def test_a_server_that_would_ignore_the_database_is_refused(rig, tmp_path):
    with Cluster.create(tmp_path / "old", 1) as old:
        old.nodes[0].environment = code_of(VERSION_0_4)
        old.start()
        old.create_topic("clicks")
        rig.start(topic="", node=old.addresses)
        sender = rig.program.begin("click")
        assert "Upgrade the servers first" in sender.run("publish", topic="clicks", key="k", label=sender.label)
        sender.send("return")
        assert sender.outcome() != "committed"
