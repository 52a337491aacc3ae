"""A workload and checker for topics that grow while they are used. It calls the service's own broker.

One topic is ordered by key and one is not. Producers use any queue count that they have seen, and leave transactions
open across a change. The group "early" joins at the end before anything is published, and "late" at the start after the
last change. Each must get every stored message, from one offset, and on the ordered topic in order with growing tokens.
"""

from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import xxhash

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.proto.broker_logic.model import ConsumerOptions, Delivered, EncodedBatch, Frame, HalfFrame, Handle
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.errors import Refused
from tallymq.txn.model.commands import Acknowledge, Barrier, LeasedRange
from tallymq.txn.model.types import Identity
from tests.simulator.admin_clients import AdminClient
from tests.simulator.calls import Answer, Call, Script, Sleep
from tests.simulator.watch import Violation
from tests.workloads.history import Outcome

if TYPE_CHECKING:
    from tests.simulator.service import Service
    from tests.simulator.world import World

KEYS = [f"key-{number}".encode() for number in range(6)]
GROUPS = ("early", "late")
CHANGES = 2
DEADLINE_MS = 600_000
NEVER_CHECKED_MS = 86_400_000
WHO = Principal()

Steps = Generator[Sleep | Call, Answer | None, Any]


@dataclass
class Ledger:
    """What happened on one topic. A message is a number, and a key's messages are stored in ascending order."""

    name: str
    is_ordered: bool
    layouts: list[tuple[int, ...]] = field(default_factory=list)
    stored: set[int] = field(default_factory=set)
    rolled_back: set[int] = field(default_factory=set)
    places: dict[int, tuple[int, int]] = field(default_factory=dict)
    received: dict[str, set[int]] = field(default_factory=lambda: {group: set() for group in GROUPS})
    latest: dict[tuple[str, bytes], tuple[int, int]] = field(default_factory=dict)
    """The last message and token of each group and key."""
    is_complete: bool = False

    def delivered(self, group: str, delivery: Delivered) -> None:
        """Check a delivery. Raises Violation."""
        records = messaging_pb2.RecordBatch.FromString(delivery.records).records
        for offset, record in enumerate(records, delivery.first_offset):
            message, place = int(record.body), (delivery.queue, offset)
            if self.places.setdefault(message, place) != place:
                raise Violation(f"growth: {self.name} has message {message} at {self.places[message]} and {place}")
            if message in self.rolled_back:
                raise Violation(f"growth: {group} got message {message} of {self.name}, which was rolled back")
            before = self.latest.get((group, record.key), (0, 0))
            if self.is_ordered and (message < before[0] or delivery.lease <= before[1]):
                raise Violation(f"growth: {group} got (message, token) {message, delivery.lease} after {before}")
            self.latest[group, record.key] = message, delivery.lease
            self.received[group].add(message)


class GrowthClient(AdminClient):
    """Creates and grows a topic, produces to it, or consumes it."""

    def __init__(self, world: World, ledger: Ledger, role: str, number: int) -> None:
        super().__init__(world, f"{ledger.name}-{role}", number)
        self.ledger = ledger

    def _insist(self, shard: int, call: Callable[[Service], Any]) -> Steps:
        """Repeat a call until it has a reply, or an error that a retry cannot end."""
        while True:
            answer = yield from self._ask(shard, call)
            is_retryable = isinstance(answer.value, Refused) and answer.value.row.retryable
            if answer.outcome is Outcome.OK and not is_retryable:
                return answer.value
            yield Sleep(200_000)

    def _think(self) -> Sleep:
        return Sleep(int(self.chance.expovariate(1) * self.world.shape.think_us / 4) + 1)

    def operate(self) -> Script:
        """Create the topic, fix the position of the early group, and grow the topic."""
        name = self.ledger.name
        settings = admin_pb2.TopicSettings(order=admin_pb2.TOPIC_ORDER_KEY if self.ledger.is_ordered else 0)
        create = admin_pb2.CreateTopicRequest(name=name, queue_count=1, settings=settings)
        made = yield from self._insist(METADATA_SHARD, lambda service: service.admin.create_topic(create, WHO))
        for group in GROUPS:
            put = admin_pb2.PutGroupRequest(name=group, settings={"attempts_max": 1_000, "backoff_ms_max": 1_000})
            yield from self._insist(METADATA_SHARD, lambda service, put=put: service.admin.put_group(put, WHO))
        (shard,) = made.topic.queue_shards
        while (
            yield from self._insist(shard, lambda service: service.consumers.join_group("early", name, shard, True))
        ):
            yield self._think()
        self.ledger.layouts.append((shard,))
        for _ in range(CHANGES):
            yield Sleep(int(self.chance.uniform(0.5, 1) * self.world.shape.chaos_us / (CHANGES + 1)))
            count = len(self.ledger.layouts[-1]) * self.chance.choice((2, 3))
            grow = admin_pb2.UpdateTopicRequest(name=name, queue_count=count)
            reply = yield from self._insist(METADATA_SHARD, lambda service, r=grow: service.admin.update_topic(r, WHO))
            self.ledger.layouts.append(tuple(reply.topic.queue_shards))

    def produce(self) -> Script:
        """Store one message after another until the world winds down and the topic has grown."""
        undecided: list[tuple[int, Handle]] = []
        while not self.world.winding_down or len(self.ledger.layouts) <= CHANGES:
            yield self._think()
            if undecided and self.chance.random() < 0.15:
                yield from self._end(*undecided.pop(self.chance.randrange(len(undecided))))
            elif self.ledger.layouts:
                undecided += yield from self._store()
        for message, handle in undecided:
            yield from self._end(message, handle)
        self.ledger.is_complete = True

    def _store(self) -> Steps:
        """Publish or prepare a message, and return it with its handle if it is undecided."""
        self.sequence += 1
        message, key, shards = self.sequence, self.chance.choice(KEYS), self.chance.choice(self.ledger.layouts[-2:])
        record = messaging_pb2.Record(key=key, body=b"%d" % message)
        queue = xxhash.xxh64_intdigest(key) % len(shards)
        encoded = messaging_pb2.RecordBatch(records=[record]).SerializeToString()
        batches = [EncodedBatch(self.ledger.name, encoded, [record.ByteSize()], queue, len(shards))]
        clock = yield from self.submit(shards[queue], Barrier(), (), lambda handle, _: handle.clock_ms)
        if clock.outcome is not Outcome.OK:
            return []
        identity = Identity(self.instance, message, clock.value + DEADLINE_MS)
        if self.chance.random() < 0.75:
            frame = Frame(batches, identity=identity)
            result = yield from self._insist(shards[queue], lambda service: service.broker.publish(WHO, frame))
            self.ledger.stored |= {message} if _is_stored(result) else set()
            return []
        half = HalfFrame(batches, "growers", identity, check_after_ms=NEVER_CHECKED_MS)
        result = yield from self._insist(shards[queue], lambda service: service.broker.prepare(WHO, half))
        if not _is_stored(result):
            return []
        return [
            (message, Handle(result.shard, result.batches[0].index, result.batches[0].batch, 0, self.instance, message))
        ]

    def _end(self, message: int, handle: Handle) -> Steps:
        commit = self.chance.random() < 0.8
        (self.ledger.stored if commit else self.ledger.rolled_back).add(message)
        yield from self._insist(
            handle.shard, lambda service: service.broker.decide(WHO, "growers", [handle], commit=commit)
        )

    def consume(self, group: str) -> Script:
        """Fetch until the group has got every stored message. Some leases are left to expire."""
        ledger = self.ledger
        options = ConsumerOptions(group, ledger.name, self.instance, 2_000, start_at_latest=group == "early")
        while not (ledger.is_complete and ledger.stored <= ledger.received[group]):
            yield self._think()
            if len(ledger.layouts) <= (0 if group == "early" else CHANGES):
                continue
            shard = self.chance.choice(ledger.layouts[-1])
            answer = yield from self._ask(shard, lambda service: service.broker.fetch(WHO, options))
            if answer.outcome is not Outcome.OK or isinstance(answer.value, Refused):
                continue
            for each in answer.value:
                ledger.delivered(group, each)
            for each in answer.value:
                if each.queue < len(ledger.layouts[-1]) and (self.world.winding_down or self.chance.random() < 0.8):
                    leased = LeasedRange(each.topic, each.queue, each.lease, each.first_offset, each.count)
                    yield from self.submit(ledger.layouts[-1][each.queue], Acknowledge(group, (leased,)))


def _is_stored(result: object) -> bool:
    """Return whether a frame was stored. Only a jump of the clock may make it fail; growth must not."""
    if isinstance(result, Refused) and result.name != "DEADLINE_PASSED":
        raise Violation(f"growth: a producer got {result.name}")
    return not isinstance(result, Refused)


def start_growth(world: World) -> list[GrowthClient]:
    """Start the clients of both topics. They finish once every group has got everything."""
    clients = []
    for number, ledger in enumerate((Ledger("growing", is_ordered=False), Ledger("growing-by-key", is_ordered=True))):
        roles = ("operator", "producer", *GROUPS)
        own = [GrowthClient(world, ledger, role, 6_000 + 10 * number + place) for place, role in enumerate(roles)]
        scripts = (own[0].operate(), own[1].produce(), *map(GrowthClient.consume, own[2:], GROUPS, strict=False))
        for client, script in zip(own, scripts, strict=True):
            client.start(script)
        clients += own
    return clients
