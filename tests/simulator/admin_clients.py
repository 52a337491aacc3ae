"""Admin clients that concurrently create, get, delete and use topics with the same names.

Messages on these topics are not recorded in the history. They exist for a deletion to remove, or to block one.
"""

from collections.abc import Callable, Coroutine, Generator, Sequence
from typing import TYPE_CHECKING, Any

from tallymq.proto import admin_pb2
from tallymq.proto.broker_logic.model import ConsumerOptions, Delivered
from tallymq.raftlog.errors import NotLeader
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.errors import Refused
from tallymq.txn.model.commands import DeleteGroup, LeasedRange, NegativeAcknowledge, Publish
from tests.simulator.calls import Answer, Answered, Call, Script, Sleep
from tests.simulator.producers import PRINCIPAL, PRODUCER_GROUP, Place, Producer
from tests.workloads import history
from tests.workloads.history import Outcome, TopicCall

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from tallymq.service.fronts.admin.handlers import Admin
    from tests.simulator.node import Node
    from tests.simulator.service import Service
    from tests.simulator.world import World

NAME_EVERY_US = 10_000_000
NAMES = tuple(f"name-{number}" for number in range(12))
TRANSACTED = frozenset(NAMES[1::2])
"""Topics with transactions, whose deletion may be rejected and rolled back."""
TRIES = 6
GROUP = "clerks"


class AdminClient(Producer):
    """A client that manages and uses the shared topics."""

    timeout_us = 8_000_000

    def __init__(self, world: World, name: str, number: int) -> None:
        super().__init__(world, name, number)
        self.deleted = 0
        """The number of dead letters deleted."""
        self._name = NAMES[0]
        self._shards: dict[str, tuple[int, ...]] = {}

    def run(self) -> Script:
        """Work until the world winds down."""
        chance = self.chance
        while not self.world.winding_down:
            yield Sleep(int(chance.expovariate(1) * self.world.shape.think_us / 3) + 1)
            self._name = NAMES[self.world.now_us // NAME_EVERY_US % len(NAMES)]
            if chance.random() < 0.6 or self._name not in self._shards:
                call, queues = self.steps.topic_call()
                yield from self._call(call, self._name, queues)
            elif self._name in TRANSACTED and chance.random() < 0.5:
                yield from self._transact()
            elif chance.random() < 0.4:
                yield from self._consume()
            else:
                frame = self._frame()
                yield from self._send(frame, Publish(frame.identity, PRODUCER_GROUP, PRINCIPAL, frame.batches))

    def look(self) -> Script:
        """Get each topic once, after the faults have ended."""
        for name in NAMES:
            yield from self._call(TopicCall.GET, name)

    def _place(self) -> Place:
        """Pick a destination from cached metadata. The topic may since have been deleted or recreated."""
        shards = self._shards[self._name]
        shard = self.chance.choice(shards)
        return Place(self._name, shard, [queue for queue, at in enumerate(shards) if at == shard], len(shards))

    def _consume(self) -> Generator[Sleep | Call, Answer | None]:
        """Fetch messages without acknowledging them, or occasionally delete the group."""
        chance = self.chance.random()
        if chance < 0.15:
            # Skip the check for consumers, as if they had returned just after it.
            yield from self.submit(METADATA_SHARD, DeleteGroup(GROUP), tries=1)
        elif chance < 0.2:
            gone = admin_pb2.DeleteGroupRequest(name=GROUP)
            yield from self._ask(METADATA_SHARD, lambda service: service.admin.delete_group(gone, Principal()))
        else:
            wanted = ConsumerOptions(GROUP, self._name, self.instance)
            answer = yield from self._ask(
                self._place().shard, lambda service: service.broker.fetch(Principal(), wanted)
            )
            is_given = answer.outcome is Outcome.OK and not isinstance(answer.value, Refused)
            if is_given and self.world.shape.gives_up:
                yield from self._give_up(answer.value)

    def _give_up(self, deliveries: Sequence[Delivered]) -> Generator[Sleep | Call, Answer | None]:
        """Dead-letter the fetched messages, and sometimes delete the dead letters."""
        shards = self._shards[self._name]
        for given in deliveries:
            if given.queue >= len(shards):
                # The topic was recreated with more queues than this client knows of.
                continue
            place = LeasedRange(self._name, given.queue, given.lease, given.first_offset, given.count)
            yield from self.submit(shards[given.queue], NegativeAcknowledge(GROUP, (place,), 0, "no", dead_letter=True))
            if self.chance.random() < 0.5:
                yield from self._delete_dead_letters(shards[given.queue], given.queue)

    def _delete_dead_letters(self, shard: int, queue: int) -> Generator[Sleep | Call, Answer | None]:
        gone = admin_pb2.DeleteDeadLettersRequest(group=GROUP, topic=self._name, queue=queue)
        answer = yield from self._ask(shard, lambda service: service.admin.delete_dead_letters(gone, Principal()))
        if answer.outcome is Outcome.OK and not isinstance(answer.value, Refused):
            self.deleted += answer.value.deleted

    def _ask(
        self, shard: int, call: Callable[[Service], Coroutine[Any, Any, object]]
    ) -> Generator[Sleep | Call, Answer | None, Answer]:
        """Try nodes until one is the shard's leader, since only the leader has messages to deliver."""

        def ask(node: Node, number: int, answered: Answered) -> None:
            if node.handles[number].is_leader:
                node.duties.service.ask(call, answered)
            else:
                answered(None, NotLeader(node.handles[number].leader))

        for _ in range(TRIES):
            answer = yield from self.submit(shard, None, tries=1, ask=ask)
            if answer.outcome is not Outcome.REFUSED:
                break
        return answer

    def _call(self, call: TopicCall, name: str, queues: int = 0) -> Generator[Sleep | Call, Answer | None]:
        """Create, get or delete a topic, and record the outcome in the history."""
        began_us = self.world.now_us
        answer = yield from self._ask(METADATA_SHARD, lambda service: _begin(service.admin, call, name, queues))
        outcome, reason = answer.outcome, ""
        if isinstance(answer.value, Refused):
            outcome, reason = Outcome.REFUSED, answer.value.name
        elif outcome is Outcome.OK and call is not TopicCall.DELETE:
            self._shards[name] = tuple(answer.value.topic.queue_shards)
            queues = len(self._shards[name])
        if call is TopicCall.GET and outcome is not Outcome.OK and reason != "UNKNOWN_TOPIC":
            return
        self.world.record(
            history.Topic(
                self.name,
                began_us,
                self.world.now_us,
                outcome,
                call,
                name,
                queues,
                absent=reason == "UNKNOWN_TOPIC",
                differs=reason == "TOPIC_EXISTS",
                # The models do not cover deletions that are rolled back.
                deleting=reason == "TOPIC_DELETING" and name not in TRANSACTED,
            )
        )


def _begin(admin: Admin, call: TopicCall, name: str, queues: int) -> Coroutine[Any, Any, Message]:
    if call is TopicCall.CREATE:
        return admin.create_topic(admin_pb2.CreateTopicRequest(name=name, queue_count=queues), Principal())
    if call is TopicCall.DELETE:
        return admin.delete_topic(admin_pb2.DeleteTopicRequest(name=name), Principal())
    return admin.get_topic(admin_pb2.GetTopicRequest(name=name), Principal())
