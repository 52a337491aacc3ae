"""The Broker offers all that a front needs, without gRPC, and authorizes every call."""

import asyncio
from random import Random

import pytest

from tallymq.proto.broker_logic.broadcast import ReadOptions
from tallymq.proto.broker_logic.database_relations import Database
from tallymq.proto.broker_logic.filters import Filter
from tallymq.proto.broker_logic.group_claims import Claim
from tallymq.proto.broker_logic.handler_conflicts import Handler
from tallymq.proto.broker_logic.model import Frame, HalfFrame, Handle, SessionOptions
from tallymq.proto.refusals import Error
from tallymq.service.config.loading import load
from tallymq.service.core.access.authorizer import Action, Authorizer, Principal, Resource
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.observability.metrics import Metrics
from tallymq.service.server.node import now_ms
from tallymq.service.server.wiring import Parts
from tallymq.txn.model.commands import Decision, FenceSource, LeasedRange
from tests.support.instant_host import InstantHost
from tests.support.operations import BY_NAME, ByName, admin_of
from tests.support.service.broker import OPTIONS, QueueSink, batches
from tests.support.service.running import SECONDS

ALICE = Principal("alice")


@pytest.fixture
async def broker():
    host = InstantHost("node-1", 2, now_ms)
    cluster = Cluster(node="node-1", name="tests", host=host, nodes=(), now_ms=now_ms)
    parts = Parts(cluster, load(None, {}, {}), Metrics(), Random(1))
    host.listener = parts.events
    await parts.components.start()
    yield parts.broker
    await parts.components.stop()


async def test_a_front_publishes_commits_answers_checks_and_consumes_without_grpc(broker):
    async with asyncio.timeout(SECONDS):
        await admin_of(broker).topics.create_topic(ALICE, "orders", queue_count=1)
        assert [topic.name for topic in (await broker.route(ALICE, ["orders"])).topics] == ["orders"]

        await broker.publish(ALICE, Frame(batches(b"plain")))
        prepared = await broker.prepare(ALICE, HalfFrame(batches(b"committed"), "shop"))
        identity, (half,) = prepared.identity, prepared.batches
        handle = Handle(prepared.shard, half.index, half.batch, 0, identity.instance, identity.sequence)
        await broker.decide(ALICE, "shop", [handle], commit=True)
        fetched = await broker.fetch(ALICE, OPTIONS, wait_ms=1_000)
        assert [each.records for each in fetched] == [batches(body)[0].records for body in (b"plain", b"committed")]
        ranges = tuple(LeasedRange("orders", 0, each.lease, each.first_offset, each.count) for each in fetched)
        assert await broker.acknowledge(ALICE, "readers", ranges) == [True, True]

        await broker.prepare(ALICE, HalfFrame(batches(b"checked"), "shop", check_after_ms=1_000))
        sink = QueueSink()
        with broker.check_session(ALICE, SessionOptions("shop", identity.instance)) as session:

            async def commit(check):
                session.answered(check.number, check.in_doubt, 0)

            answering = asyncio.create_task(session.send_checks(commit))
            async with broker.subscribe(ALICE, OPTIONS, sink) as subscription:
                subscription.add_credit(10, 1 << 20)
                assert (await sink.queue.get()).records == batches(b"checked")[0].records
            answering.cancel()


@pytest.fixture
def denied(monkeypatch):
    """Deny every action on a topic, a producer group, a user or all consumer groups, and record the requests."""
    asked = []

    def authorize(_self, principal, action, resource):
        if resource.kind in ("topic", "producer_group", "user") or resource == Resource("consumer_group"):
            asked.append((principal, action, resource))
            raise Refused(Error.NOT_AN_OPERATOR)

    monkeypatch.setattr(Authorizer, "authorize", authorize)
    return asked


TOPIC, PRODUCERS = Resource("topic", "orders"), Resource("producer_group", "shop")
RANGES = (LeasedRange("orders", 0, 1, 0, 1),)
CALLS = {
    "route": (Action.DESCRIBE, TOPIC, [["orders"]], {}),
    "publish": (Action.PUBLISH, TOPIC, [Frame(batches(b"a"))], {}),
    "submit_publish": (Action.PUBLISH, TOPIC, [Frame(batches(b"a"))], {}),
    "prepare": (Action.PUBLISH, TOPIC, [HalfFrame(batches(b"a"), "shop")], {}),
    "submit_prepare": (Action.PUBLISH, TOPIC, [HalfFrame(batches(b"a"), "shop")], {}),
    "decide": (Action.DECIDE, PRODUCERS, ["shop", [Handle(1, 1, 0, 0, 1, 1)]], {"commit": True}),
    "hold_rollback": (Action.DECIDE, PRODUCERS, ["shop", Handle(1, 1, 0, 0, 1, 1)], {}),
    "submit_decisions": (Action.DECIDE, PRODUCERS, ["shop", [(1, Decision(1, 0, 1, 1, 1, 0))]], {}),
    "decide_batches": (Action.DECIDE, PRODUCERS, ["shop", [(1, Decision(1, 0, 1, 1, 1, 0))]], {}),
    "locate_shipments": (Action.PUBLISH, TOPIC, ["orders"], {}),
    "fence_source": (Action.PUBLISH, TOPIC, [1, FenceSource("orders", 1, 0, bytes(16), 1)], {}),
    "find_copied_time": (Action.PUBLISH, TOPIC, [1, "orders", "paris"], {}),
    "watch": (Action.CONSUME, TOPIC, ["readers", "orders", [1], 0], {}),
    "watch_handler": (Action.CONSUME, TOPIC, ["readers", "orders", Handler("bill"), 0], {}),
    "claim_group": (Action.CONSUME, TOPIC, ["readers", "orders", Claim(Database("mysql", "shop", "1" * 32)), 0], {}),
    "open_leases": (Action.CONSUME, TOPIC, ["readers", "orders", 1, 7], {}),
    "check_consumer": (Action.CONSUME, TOPIC, ["readers", "orders"], {}),
    "check_producer": (Action.PUBLISH, Resource("topic", "?"), [], {}),
    "check_session": (Action.DECIDE, PRODUCERS, [SessionOptions("shop", 1)], {}),
    "read_halves": (Action.DECIDE, PRODUCERS, ["shop", 1, [(1, 0)]], {}),
    "subscribe": (Action.CONSUME, TOPIC, [OPTIONS, None], {}),
    "fetch": (Action.CONSUME, TOPIC, [OPTIONS], {}),
    "join_group": (Action.CONSUME, TOPIC, ["readers", "orders", 1], {}),
    "group_usage": (Action.DESCRIBE, Resource("consumer_group"), [["readers"]], {}),
    "is_reading": (Action.DESCRIBE, Resource("consumer_group"), ["readers", "orders"], {}),
    "topic_activity": (Action.DESCRIBE, Resource("consumer_group"), [[("readers", "orders")]], {}),
    "connection_quotas": (Action.DISCOVER, Resource("user", ALICE.name), [], {}),
    "claim_filter": (Action.CONSUME, TOPIC, ["readers", "orders", Filter("a")], {}),
    "hold_filter": (Action.CONSUME, TOPIC, ["readers", "orders", Filter("a")], {}),
    "release_filter": (Action.CONSUME, TOPIC, ["readers", "orders"], {}),
    "copy_filter": (Action.ADMINISTER, Resource("consumer_group"), ["", "orders", Filter("a"), 1], {}),
    "start_offsets": (Action.CONSUME, TOPIC, [ReadOptions("orders"), 1, 1, [0]], {}),
    "wait_for_offsets": (Action.CONSUME, TOPIC, ["orders", 1, 1, {0: 0}, 0], {}),
    "read_queues": (Action.CONSUME, TOPIC, [ReadOptions("orders"), 1, 1, {0: 0}], {}),
    "acknowledge": (Action.CONSUME, TOPIC, ["readers", RANGES], {}),
    "negative_acknowledge": (Action.CONSUME, TOPIC, ["readers", RANGES], {}),
    "extend": (Action.CONSUME, TOPIC, ["readers", RANGES], {"lease_ms": 1_000}),
    "renew": (Action.CONSUME, TOPIC, ["readers", RANGES], {"lease_ms": 1_000}),
    "lease_dead_letters": (Action.CONSUME, Resource("topic", "?"), ["readers", 1, 1, 1_000], {}),
    "settle_dead_letter": (Action.CONSUME, TOPIC, ["readers", RANGES[0], 0], {}),
    "release": (Action.CONSUME, TOPIC, ["readers", RANGES], {}),
    "postpone": (Action.CONSUME, TOPIC, ["readers", RANGES], {"delay_ms": 1}),
}


async def test_every_call_is_authorized_before_it_acts(denied, broker):
    public = {name for name in (*vars(type(broker)), *BY_NAME) if not name.startswith("_") and "." not in name}
    # Enabling shipments and listing epochs need only an identity, which the security matrix tests.
    assert public - {"list_epochs"} == set(CALLS)
    for name, (action, resource, arguments, keywords) in CALLS.items():
        denied.clear()
        with pytest.raises(Refused, match="NOT_AN_OPERATOR"):
            await (getattr(broker, name, None) or getattr(ByName(broker.call), name))(ALICE, *arguments, **keywords)
        assert denied == [(ALICE, action, resource)], name
