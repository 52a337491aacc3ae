"""A group whose filter changes while its consumers, which evaluate it as a leader does, are at work."""

from collections.abc import Generator
from functools import partial

from tallymq.proto.broker_logic.filters import Filter
from tallymq.proto.broker_logic.scanning import GroupScan, filter_update, group_filter
from tallymq.proto.messaging_pb2 import Record, RecordBatch
from tallymq.raftlog.errors import BodyDamaged
from tallymq.txn.model.commands import Lease
from tallymq.txn.model.outcomes import Done
from tallymq.txn.model.types import Reference
from tallymq.txn.queries import lookup
from tests.simulator.calls import Answer, Call, Client, Script, Sleep
from tests.simulator.consumers import FILTERED_GROUP, LEASE_MS, PLENTY, Consumer, read_lease
from tests.simulator.handle import Handle
from tests.simulator.producers import NAME_BYTES, split_records
from tests.workloads import history
from tests.workloads.history import Outcome

TOPIC = "topic-0"
CHOICES = ("a", "b", "a || b", "b || c", "")
Steps = Generator[Sleep | Call, Answer | None]


def _tagged(handle: Handle, damaged: list[Reference], reference: Reference) -> bytes:
    """Return a simulated batch as a RecordBatch in which each record has the tag of its id."""
    try:
        records = split_records(handle.read(reference), reference.count)
    except BodyDamaged:
        damaged.append(reference)
        raise
    tags = [history.tag_of(record[:NAME_BYTES].decode().strip()) for record in records]
    return RecordBatch(records=[Record(tag=tag) for tag in tags]).SerializeToString()


def _evaluated(plain: Lease, handle: Handle, _: object) -> Lease | None:
    info, queue = lookup.group(handle.view, plain.group), lookup.queue(handle.view, plain.topic, plain.queue)
    if info is None or queue is None:
        return None
    if group_filter(info, plain.topic) == Filter():
        return plain
    scan, damaged = GroupScan(info, plain.topic, queue.topic_id), list[Reference]()
    for _ in scan.advance(handle.view, partial(_tagged, handle, damaged), plain):
        pass
    return None if damaged else scan.command(handle.view, plain)


class FilteredConsumer(Consumer):
    """Evaluates the filter, and sometimes proposes the result only after the filter or the leader may have changed."""

    group = FILTERED_GROUP

    def _consume(self, topic: str, queue: int) -> Steps:
        world, shard = self.world, queue % self.world.shape.shards
        topic = TOPIC if self.chance.random() < 0.5 else topic
        plain = Lease(self.group, topic, queue, self.instance, self.chance.choice((1, 5, 100)), PLENTY, LEASE_MS, False)
        answer = yield from self.read(shard, partial(_evaluated, plain), tries=2)
        if answer.outcome is not Outcome.OK or answer.value is None:
            return
        if not world.winding_down and self.chance.random() < 0.3:
            yield Sleep(self.chance.randrange(4_000_000))
        began_us = world.now_us
        answer = yield from self.submit(shard, answer.value, (), read_lease, tries=1)
        if answer.outcome is not Outcome.OK or not isinstance(answer.value, tuple) or not answer.value[0].spans:
            return
        leased, records = answer.value
        world.record(history.Selected(self.name, began_us, world.now_us, self.group, topic, queue, tuple(records)))
        if len(records) == sum(run.count for run in leased.spans):
            yield from self._finish(shard, topic, queue, leased)


class FilterSetter(Client):
    """Changes the group's filter on one topic now and then, and waits until every shard has it."""

    def run(self) -> Script:
        """Work until the world winds down."""
        world = self.world
        while not world.winding_down:
            if world.is_made:
                yield from self._set(self.chance.choice(CHOICES))
            yield Sleep(self.chance.randrange(500_000, 5_000_000))

    def _set(self, tags: str) -> Steps:
        world, wanted = self.world, Filter(tags)

        def has_it(handle: Handle, _: object) -> bool:
            return group_filter(lookup.group(handle.view, FILTERED_GROUP), TOPIC) == wanted

        def record(outcome: Outcome) -> None:
            listed = tuple(tags.split(" || ")) if tags else history.TAGS
            world.record(history.SetFilter(self.name, began_us, world.now_us, outcome, FILTERED_GROUP, TOPIC, listed))

        began_us = world.now_us
        # Recorded first as unknown, because the run may end before the call does.
        record(Outcome.UNKNOWN)
        answer = yield from self.submit(0, filter_update(FILTERED_GROUP, TOPIC, wanted))
        if answer.outcome is not Outcome.OK or not answer.is_first or not isinstance(answer.value, Done):
            return
        for shard in range(1, world.shape.shards):
            while (yield from self.read(shard, has_it)).value is not True:
                if world.winding_down:
                    return
                yield Sleep(200_000)
        record(Outcome.OK)


def start_filters(world) -> None:
    """Start the group's clients."""
    consumers = [FilteredConsumer(world, f"filtered-{number}", 7_300 + number) for number in range(2)]
    for client in (FilterSetter(world, "filter-setter", 7_310), *consumers):
        client.start(client.run())
