"""Frames of different streams share their checks and their proposal, and get the answers that they would get alone."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from random import Random

import pytest
from msgspec.structs import replace

from tallymq.proto.broker_logic.model import Accepted, EncodedBatch, Frame, HalfFrame
from tallymq.proto.broker_logic.topics import TopicChanges
from tallymq.proto.key_hashes import key_hashes
from tallymq.proto.messaging_pb2 import Header, Record, RecordBatch
from tallymq.service.config.loading import load
from tallymq.service.core.access.authorizer import SYSTEM, Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.produce.joined import FRAMES_MAX
from tallymq.service.observability.metrics import Metrics
from tallymq.service.server.wiring import Parts
from tallymq.txn.model.commands import Decide, Decision, Prepare, Publish
from tallymq.txn.model.types import Identity, TopicOptions
from tests.support.instant_host import InstantHost, InstantShard
from tests.support.operations import admin_of
from tests.support.service.submitting import outcome_of
from tests.support.waiting import until

NOW_MS = 1_800_000_000_000
ANN, BOB = Principal("ann"), Principal("bob")
STRANGER = Principal(is_public=True)
TOPICS = {
    "plain": {},
    "keyed": {"ordered_by_key": True},
    "grown": {"ordered_by_key": True},
    "ranked": {"options": TopicOptions(priority=True)},
    "paused": {"options": TopicOptions(paused=True)},
    "slow": {"options": TopicOptions(max_rate=1)},
}


class Node:
    """A node whose time stands still, so that two of them give the same answers. It has one shard."""

    def __init__(self):
        host = InstantHost("node-1", 1, lambda: NOW_MS)
        cluster = Cluster(node="node-1", name="tests", host=host, nodes=(), now_ms=lambda: NOW_MS)
        self.metrics = Metrics()
        self.parts = Parts(cluster, load(None, {}, {}), self.metrics, Random(1))
        host.listener = self.parts.events
        self.broker = self.parts.broker
        self.shard = host.shards[0]
        self.joined = []
        """The commands of each joined proposal."""
        self.shard.propose_joined = self._propose_joined

    def _propose_joined(self, whole, parts):
        self.joined.append([command for command, _ in parts])
        return InstantShard.propose_joined(self.shard, whole, parts)

    def submit(self, principal, frame, stream):
        if isinstance(frame, list):
            return outcome_of(self.broker.submit_decisions, principal, "bank", frame, stream)
        submit = self.broker.submit_prepare if isinstance(frame, HalfFrame) else self.broker.submit_publish
        return outcome_of(submit, principal, frame, stream)

    def submit_each(self, frames, principal=ANN):
        """Submit each frame on a stream of its own, after the first stream of the iteration."""
        self.submit(principal, [], "first")
        return asyncio.gather(*(self.submit(principal, frame, object()) for frame in frames))

    @property
    def commands(self):
        return [each for each in self.shard.commands if isinstance(each, Publish | Prepare | Decide)]

    def count(self, name):
        samples = [sample for family in self.metrics._registry.collect() for sample in family.samples]
        return sum(sample.value for sample in samples if sample.name == name)


@asynccontextmanager
async def started():
    node = Node()
    await node.parts.components.start()
    node.parts.access.audit.denials.flush_s = 3_600
    try:
        topics = admin_of(node.broker).topics
        for name, settings in TOPICS.items():
            await topics.create_topic(SYSTEM, name, 1 if name == "grown" else 2, **settings)
        await topics.update_topic(SYSTEM, "grown", TopicChanges(queue_count=2))
        yield node
    finally:
        await node.parts.components.stop()


@pytest.fixture
async def node():
    async with started() as node:
        yield node


def batch_of(topic, records, queue=0, queue_count=2):
    encoded = RecordBatch(records=records).SerializeToString()
    return EncodedBatch(topic, encoded, [record.ByteSize() for record in records], queue, queue_count)


def frame_of(number, topic="plain", kind=Frame, queue=0):
    batch = batch_of(topic, [Record(body=b"%d" % number)], queue)
    return kind([batch], "bank", Identity(number + 1, 1, NOW_MS + 1_000), 100)


def errors_in(outcomes):
    return Counter(each.name for each in outcomes if isinstance(each, Refused))


async def test_the_frames_of_several_streams_are_one_proposal_with_a_command_for_each(node):
    frames = [frame_of(number) for number in range(3)]
    await node.submit_each(frames)
    assert [[command.identity for command in each] for each in node.joined] == [[each.identity for each in frames]]


async def test_one_caller_is_joined_across_its_hosts_and_never_with_another(node):
    node.submit(ANN, [], "first")
    callers = [ANN._replace(source="10.0.0.1"), BOB, ANN._replace(source="10.0.0.2")]
    await asyncio.gather(*(node.submit(each, frame_of(number), number) for number, each in enumerate(callers)))
    assert [[command.principal for command in each] for each in node.joined] == [["ann", "ann"]]


async def test_a_lone_caller_is_proposed_at_once_even_after_a_crowd(node):
    await node.submit_each([frame_of(number) for number in range(3)])
    for number in (3, 4):
        node.submit(ANN, frame_of(number), "lone")
    assert len(node.commands) == 5


async def test_a_crowd_forms_several_joined_frames(node):
    await node.submit_each([frame_of(number) for number in range(FRAMES_MAX + 2)])
    assert [*map(len, node.joined)] == [FRAMES_MAX, 2]


async def test_two_halves_of_a_record_do_not_form_a_valid_batch(node):
    whole = batch_of("plain", [Record(body=b"first"), Record(body=b"second")])
    first = replace(whole, records=whole.records[:4], record_lengths=whole.record_lengths[:1])
    second = replace(whole, records=whole.records[4:], record_lengths=whole.record_lengths[1:])
    outcomes = await node.submit_each([replace(frame_of(1), batches=[first]), replace(frame_of(2), batches=[second])])
    assert errors_in(outcomes) == {"MALFORMED_BATCH": 2}


async def test_each_denied_frame_is_recorded_once(node):
    denials = []
    node.parts.access.authorizer.on_denial = lambda _principal, action, *_: denials.append(action)
    await node.submit_each([frame_of(number) for number in range(4)], STRANGER)
    assert denials.count("publish") == 4


@pytest.mark.parametrize(("topic", "rejected"), [("paused", 6), ("slow", 5)])
async def test_a_topics_limit_rejects_and_counts_each_frame_once(node, topic, rejected, monkeypatch):
    monkeypatch.setattr("tallymq.service.core.overload.admission.monotonic", lambda: 100.0)
    outcomes = await node.submit_each([frame_of(number, topic) for number in range(6)])
    assert errors_in(outcomes).total() == rejected
    assert node.count("tallymq_messages_rejected_total") == rejected


@pytest.fixture
def acme(node, monkeypatch):
    """Creates the tenant acme with these quotas, and its topic acme/t. No rate is refilled."""
    monkeypatch.setattr("tallymq.service.core.quotas.enforcer.monotonic", lambda: 100.0)

    async def create(**quotas):
        await admin_of(node.broker).tenants.create_tenant(SYSTEM, "acme", quotas)
        await admin_of(node.broker).topics.create_topic(SYSTEM, "acme/t", 2)
        await until(lambda: node.parts.data.enforcer.table)

    return create


async def test_joined_frames_use_up_a_rate_as_they_would_alone(node, acme):
    await acme(messages_per_second=8)
    await node.submit_each([frame_of(number, "acme/t") for number in range(5)])
    outcomes = await node.submit_each([frame_of(number, "acme/t") for number in range(5, 15)])
    assert [*map(len, node.joined)] == [5]
    assert errors_in(outcomes) == {"QUOTA_EXCEEDED": 7}
    assert node.count("tallymq_quota_rejections_total") == 7


async def test_a_full_tenant_gets_the_answer_to_a_retry_and_stores_no_new_frame(node, acme):
    await acme(stored_bytes=10)
    stored = [frame_of(number, "acme/t") for number in range(2)]
    await node.submit_each(stored)
    outcomes = await node.submit_each([*stored, frame_of(2, "acme/t"), frame_of(3, "acme/t")])
    assert [each.repeated for each in outcomes[:2]] == [True, True]
    assert errors_in(outcomes) == {"QUOTA_EXCEEDED": 2}
    assert node.count("tallymq_quota_rejections_total") == 2


class Frames:
    """Draws good, bad, repeated and contradictory frames. Most resemble the one before, so that they can be joined."""

    def __init__(self, chance):
        self.chance = chance
        self.sent = []
        self.halves = []

    def draw_run(self):
        chance = self.chance
        principal = chance.choice((ANN, ANN, ANN, ANN, BOB, STRANGER))
        count = chance.randint(1, 5)
        if self.halves and chance.random() < 0.35:
            return [(principal, [self._decision() for _ in range(chance.choice((1, 1, 2)))]) for _ in range(count)]
        topic = chance.choice(("plain", "plain", "keyed", "keyed", "grown", "ranked", "paused", "unknown", ""))
        queue, queue_count = chance.choice([(0, 2), (1, 2)] * 4 + [(0, 1), (2, 2), (0, 3)])
        queue_count = 20 if topic == "ranked" else queue_count
        kind = chance.choice((Frame, HalfFrame))
        return [(principal, self._frame(kind, topic, queue, queue_count)) for _ in range(count)]

    def _frame(self, kind, topic, queue, queue_count):
        chance = self.chance
        records = [self._record(queue) for _ in range(chance.choice((1, 1, 3)))]
        identity = Identity(chance.getrandbits(64) | 1, chance.getrandbits(32), NOW_MS + 1_000)
        frame = kind([batch_of(topic, records, queue, queue_count)], "bank", identity, 100)
        if self.sent and chance.random() < 0.2:
            frame = self._spoiled(frame)
        self.sent.append(frame)
        return frame

    def _record(self, queue):
        while True:
            key = self.chance.randbytes(2)
            record = Record(key=key, body=self.chance.randbytes(self.chance.choice((0, 5, 200))), priority=key[0] % 3)
            if key_hashes(RecordBatch(records=[record]).SerializeToString())[0] % 2 == queue % 2:
                return record

    def _spoiled(self, frame):
        (batch,) = frame.batches

        def with_batch(**changes):
            return replace(frame, batches=[replace(batch, **changes)])

        def with_record(**fields):
            return replace(frame, batches=[batch_of(batch.topic, [Record(**fields)], batch.queue, batch.queue_count)])

        deadline_ms = self.chance.choice((-1, 0, 1, NOW_MS + 10**9, 1 << 62))
        return self.chance.choice(
            (
                self.sent[-1],
                self.chance.choice(self.sent),
                replace(frame, identity=self.sent[-1].identity),
                replace(frame, identity=replace(frame.identity, deadline_ms=deadline_ms)),
                replace(frame, producer_group="no such name!"),
                replace(frame, batches=[]),
                replace(frame, batches=[batch, batch]),
                with_batch(records=batch.records[:-1]),
                with_batch(records=b"\x12" + batch.records[1:]),
                with_batch(records=batch.records[:2] + b"\xff" * (len(batch.records) - 2)),
                with_batch(record_lengths=[]),
                with_batch(record_lengths=batch.record_lengths[::-1]),
                with_batch(delivery_times_ms=[NOW_MS + 5]),
                with_record(body=b"no key"),
                with_record(key=self.chance.randbytes(2)),
                with_record(key=bytes(2_000)),
                with_record(key=b"k", body=bytes(20_000)),
                with_record(key=b"k", priority=99),
                with_record(key=b"k", headers=[Header(name="")]),
            )
        )

    def _decision(self):
        identity, half = self.chance.choice(self.halves[-4:])
        commit, roll_back = self.chance.choice([(1, 0), (0, 1)] * 6 + [(2, 4), (1, 1), (0, 0), (1 << 70, 0)])
        decision = Decision(half.index, half.batch, identity.instance, identity.sequence, commit, roll_back)
        if self.chance.random() < 0.1:
            decision = replace(decision, **self.chance.choice(({"index": 1}, {"sequence": 0}, {"batch": 9})))
        return 9 if self.chance.random() < 0.03 else 0, decision

    def note(self, requests, outcomes):
        for (_, frame), outcome in zip(requests, outcomes, strict=True):
            if isinstance(frame, HalfFrame) and isinstance(outcome, Accepted):
                self.halves.append((outcome.identity, outcome.batches[0]))


def comparable(outcome):
    return (outcome.name, outcome.message) if isinstance(outcome, Refused) else outcome


def accounts_of(node):
    traffic = node.parts.data.frames._traffic
    rejected = node.count("tallymq_messages_rejected_total")
    return traffic.stored_bytes, traffic.prepared, sum(traffic.latencies), rejected


@pytest.mark.sample(2, rest="soak")
@pytest.mark.parametrize("seed", range(30))
async def test_random_frames_get_the_same_answers_and_commands_joined_and_alone(seed):
    frames = Frames(Random(seed))
    async with started() as joining, started() as plain:
        for each in (joining, plain):
            # Answers contain indexes, and the number of the controllers' commands depends on timing.
            await each.parts.components.stop()
            each.shard.applied_index = 1_000
        for _ in range(40):
            requests = [request for _ in range(4) for request in frames.draw_run()]
            # All are on one stream, so that both nodes propose them in the same order.
            joining.submit(ANN, [], "first")
            joined = await asyncio.gather(*(joining.submit(*request, "second") for request in requests))
            alone = await asyncio.gather(*(plain.submit(*request, None) for request in requests))
            assert [*map(comparable, joined)] == [*map(comparable, alone)]
            frames.note(requests, alone)
        assert joining.commands == plain.commands
        assert accounts_of(joining) == accounts_of(plain)
        assert {type(commands[0]) for commands in joining.joined} == {Publish, Prepare, Decide}


@pytest.mark.parametrize("seed", range(2))
async def test_each_streams_frames_keep_their_order(node, seed):
    chance = Random(seed)
    streams = [chance.randrange(1, 6) for _ in range(120)]
    outcomes = []
    for number, stream in enumerate(streams):
        frame = frame_of(number, kind=chance.choice((Frame, HalfFrame)), queue=chance.randrange(2))
        if chance.random() < 0.3:
            frame = [(0, Decision(1, 0, number + 1, 1, 1, 0))]
        elif chance.random() < 0.1:
            frame = replace(frame, batches=[batch_of("plain", [Record(body=bytes(20_000))])])
        outcomes.append(node.submit(ANN, frame, stream))
    await asyncio.gather(*outcomes)
    named = [each.decisions[0] if isinstance(each, Decide) else each.identity for each in node.commands]
    numbers = [each.instance - 1 for each in named]
    assert sorted(numbers, key=streams.__getitem__) == sorted(range(len(streams)), key=streams.__getitem__)
    assert node.joined
