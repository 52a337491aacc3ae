"""A workload and checker for redrives, on a key-ordered topic. It calls the service's own broker.

The group "giving-up" turns many deliveries into dead letters, and an operator redrives them run after run, repeating
every call whose outcome is unknown. In the end that group must have acknowledged every stored message. The group
"bystander" must notice nothing. With `compacts`, a maintainer meanwhile trims the queues, compacts the dead letters,
has the shards count their usage, and opens and deletes MQTT sessions, which count too.
"""

from collections import defaultdict
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import TYPE_CHECKING

from tallymq._base.dead_letters import Walk
from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.proto.broker_logic.dead_letters import PLACE, Place
from tallymq.proto.broker_logic.model import ConsumerOptions, Delivered
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.controllers.dead_letter_compaction import compact
from tallymq.service.core.errors import Refused
from tallymq.txn.model.answers import GroupPosition
from tallymq.txn.model.commands import (
    Acknowledge,
    CountUsage,
    DeleteMqttSession,
    LeasedRange,
    NegativeAcknowledge,
    OpenMqttSession,
    TrimQueue,
)
from tallymq.txn.model.outcomes import RangesDone
from tallymq.txn.queries import dead_letters
from tests.simulator.calls import Script
from tests.simulator.growth import WHO, GrowthClient, Ledger, Steps
from tests.simulator.watch import Violation
from tests.workloads.history import Outcome

if TYPE_CHECKING:
    from tests.simulator.service import Service
    from tests.simulator.world import World

WORKER, BYSTANDER = "giving-up", "bystander"
QUEUES = 2


@dataclass
class RedriveLedger(Ledger):
    """What happened to the messages, as the two groups saw it."""

    offsets: defaultdict[tuple[str, int], list[int]] = field(default_factory=lambda: defaultdict(list))
    """By group and message, in the order of their first deliveries."""
    tokens: dict[tuple[str, bytes], int] = field(default_factory=dict)
    given_up: set[tuple[int, int]] = field(default_factory=set)
    """Each message and offset that may have become a dead letter."""
    finished: defaultdict[str, set[int]] = field(default_factory=lambda: defaultdict(set))
    runs: int = 0

    @property
    def redriven(self) -> int:
        """How many requeued messages were delivered."""
        return sum(len(offsets) - 1 for offsets in self.offsets.values())

    def check(self, group: str, delivery: Delivered, offset: int, record: messaging_pb2.Record) -> None:
        """Check one delivered message. Raises Violation."""
        message = int(record.body)
        offsets, what = self.offsets[group, message], f"{group} got message {message} at {offset}"
        if message in self.rolled_back:
            raise Violation(f"redrive: {what}, which was rolled back")
        if offsets[-1:] != [offset]:
            if offsets and (group != WORKER or offset < offsets[-1] or (message, offsets[-1]) not in self.given_up):
                raise Violation(f"redrive: {what} after {offsets}, without having given up on it")
            if len(offsets) > self.runs:
                raise Violation(f"redrive: {what} after {offsets}, in {self.runs} runs")
            offsets.append(offset)
        if message in self.finished[group]:
            raise Violation(f"redrive: {what}, which it had acknowledged")
        if self.places.setdefault(message, (delivery.queue, offsets[0])) != (delivery.queue, offsets[0]):
            raise Violation(f"redrive: {what}, and another group first at {self.places[message]}")
        if delivery.lease <= self.tokens.get((group, record.key), 0):
            raise Violation(f"redrive: {what} with token {delivery.lease}, which is not its key's highest")
        self.tokens[group, record.key] = delivery.lease

    def is_finished(self, group: str) -> bool:
        """Return whether a group has acknowledged all that will ever be stored."""
        return self.is_complete and self.stored <= self.finished[group]


class RedriveClient(GrowthClient):
    """Creates the topic and redrives, produces, or consumes."""

    ledger: RedriveLedger

    def operate(self) -> Script:
        """Create the topic and the groups, then redrive until nothing is left."""
        ledger, settings = self.ledger, admin_pb2.TopicSettings(order=admin_pb2.TOPIC_ORDER_KEY)
        create = admin_pb2.CreateTopicRequest(name=ledger.name, queue_count=QUEUES, settings=settings)
        made = yield from self._insist(METADATA_SHARD, lambda service: service.admin.create_topic(create, WHO))
        for group in (WORKER, BYSTANDER):
            put = admin_pb2.PutGroupRequest(name=group, settings={"attempts_max": 1_000, "backoff_ms_max": 1_000})
            yield from self._insist(METADATA_SHARD, lambda service, put=put: service.admin.put_group(put, WHO))
        ledger.layouts.append(tuple(made.topic.queue_shards))
        while not ledger.is_finished(WORKER):
            for _ in range(8):
                yield self._think()
            ledger.runs += 1
            yield from self._redrive()

    def _redrive(self) -> Steps:
        # The service would choose a random run id, and a seed must repeat exactly.
        start = PLACE.pack(*Place(self.ledger.runs, 0))
        request = admin_pb2.RedriveDeadLettersRequest(group=WORKER, topic=self.ledger.name, after=start)
        request.include_overtaken = True
        walk = Walk(request, rate=self.chance.choice((10, 30, None)))
        while not walk.is_done:
            shard = self.ledger.layouts[0][Place(*PLACE.unpack(request.after)).queue]
            # A delayed attempt must still carry this page.
            sent = admin_pb2.RedriveDeadLettersRequest.FromString(request.SerializeToString())
            reply = yield from self._insist(shard, lambda service, r=sent: service.admin.redrive_dead_letters(r, WHO))
            if isinstance(reply, Refused):
                return
            walk.answered(reply)
            yield self._think()

    def maintain(self) -> Script:
        """Propose the commands of storage accounting until the world winds down."""
        ledger, chance, connections = self.ledger, self.chance, count(1)
        while not self.world.winding_down:
            yield self._think()
            if not ledger.layouts:
                continue
            queue = chance.randrange(QUEUES)
            shard = ledger.layouts[0][queue]
            # A group holds back trimming only once it has a position on the queue.
            if {group for group, message in ledger.offsets if ledger.places[message][0] == queue} == {
                WORKER,
                BYSTANDER,
            }:
                yield from self._ask(shard, partial(trim_and_compact, ledger.name, queue))
            yield from self.submit(shard, CountUsage(chance.choice((1, 3, 100))))
            kept, deleted = (bytes([chance.randrange(3)]) for _ in range(2))
            opened = OpenMqttSession(kept, "acme/", 1, next(connections), False, 60_000, b"will", 1)
            yield from self.submit(METADATA_SHARD, chance.choice((opened, CountUsage(3), DeleteMqttSession(deleted))))

    def produce(self) -> Script:
        """Store messages, some in transactions, until the world winds down."""
        while not self.world.winding_down:
            yield self._think()
            for undecided in (yield from self._store()) if self.ledger.layouts else ():
                yield from self._end(*undecided)
        self.ledger.is_complete = True

    def consume(self, group: str) -> Script:
        """Fetch until the group has acknowledged every stored message."""
        ledger = self.ledger
        options = ConsumerOptions(group, ledger.name, self.instance, 2_000)
        while not ledger.is_finished(group):
            yield self._think()
            if not ledger.layouts:
                continue
            shard = self.chance.choice(ledger.layouts[0])
            answer = yield from self._ask(shard, lambda service: service.broker.fetch(WHO, options))
            if answer.outcome is Outcome.OK and not isinstance(answer.value, Refused):
                for delivery in answer.value:
                    yield from self._handle(group, delivery)

    def _handle(self, group: str, delivery: Delivered) -> Steps:
        ledger, records = self.ledger, messaging_pb2.RecordBatch.FromString(delivery.records).records
        for offset, record in enumerate(records, delivery.first_offset):
            ledger.check(group, delivery, offset, record)
            shard, message = ledger.layouts[0][delivery.queue], int(record.body)
            ranges = (LeasedRange(ledger.name, delivery.queue, delivery.lease, offset, 1),)
            if group == WORKER and not self.world.winding_down and self.chance.random() < 0.6:
                ledger.given_up.add((message, offset))
                yield from self.submit(shard, NegativeAcknowledge(group, ranges, 0, "no", dead_letter=True))
                continue
            while (answer := (yield from self.submit(shard, Acknowledge(group, ranges)))).outcome is not Outcome.OK:
                yield self._think()
            if answer.value == RangesDone((None,)):
                ledger.finished[group].add(message)


async def trim_and_compact(name: str, queue: int, service: Service) -> None:
    """Do what the controllers of retention and of dead letters would."""
    cluster, topic = service.cluster, service.cluster.topic(name)
    shard, position = cluster.shard_of_queue(topic, queue), GroupPosition(WORKER, name, topic.topic_id, queue)
    await cluster.require(shard, TrimQueue(name, topic.topic_id, queue, 1 << 40, 100))
    await compact(cluster, shard, position, dead_letters.stored(shard.view, position, 0, 100))


def start_redrive(world: World) -> list[RedriveClient]:
    """Start the clients. They finish once both groups have acknowledged everything."""
    ledger, roles = RedriveLedger("redriven", is_ordered=True), ("operator", "producer", WORKER, BYSTANDER)
    clients = [RedriveClient(world, ledger, role, 6_100 + number) for number, role in enumerate(roles)]
    scripts = (clients[0].operate(), clients[1].produce(), clients[2].consume(WORKER), clients[3].consume(BYSTANDER))
    for client, script in zip(clients, scripts, strict=True):
        client.start(script)
    if world.shape.compacts:
        clients.append(RedriveClient(world, ledger, "maintainer", 6_110))
        clients[-1].start(clients[-1].maintain())
    return clients
