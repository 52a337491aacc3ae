"""Clerks: they make, look at and delete topics of the same names at the same time, as operators do, and use them.

What lies on these topics is in nobody's history: it is there for a deletion to remove, or to be refused for.
"""

from collections.abc import Callable, Coroutine, Generator, Sequence
from typing import TYPE_CHECKING, Any

from tallymq.proto import admin_pb2
from tallymq.raftlog.errors import NotLeader
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.auth.access import Principal
from tallymq.service.core.consume.model import ConsumerOptions, Delivered
from tallymq.service.core.errors import Refused
from tallymq.txn.model.commands import LeasedRange, NegativeAcknowledge, Publish
from tests.simulator.calls import Answer, Answered, Call, Script, Sleep
from tests.simulator.producers import PRINCIPAL, PRODUCER_GROUP, Place, Producer
from tests.workloads import history
from tests.workloads.history import Outcome, TopicCall

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from tallymq.service.fronts.native.admin import Admin
    from tests.simulator.node import Node
    from tests.simulator.service import Service
    from tests.simulator.world import World

NAME_EVERY_US = 10_000_000
NAMES = tuple(f"name-{number}" for number in range(12))
TRANSACTED = frozenset(NAMES[1::2])
"""Topics with transactions, for which a deletion may be refused and taken back."""
TRIES = 6
GROUP = "clerks"


class Clerk(Producer):
    """One of them."""

    timeout_us = 8_000_000

    def __init__(self, world: "World", name: str, number: int) -> None:
        super().__init__(world, name, number)
        self.deleted = 0
        """Dead letters."""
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
        """Look at all names, once each, when all is calm."""
        for name in NAMES:
            yield from self._call(TopicCall.GET, name)

    def _place(self) -> Place:
        """Return where to send to, by what was last heard of the topic: it may be gone, or another one by now."""
        shards = self._shards[self._name]
        shard = self.chance.choice(shards)
        return Place(self._name, shard, [queue for queue, at in enumerate(shards) if at == shard], len(shards))

    def _consume(self) -> Generator[Sleep | Call, Answer | None, None]:
        """Take messages for a group that is deleted now and then, and never say that they are done."""
        if self.chance.random() < 0.2:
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

    def _give_up(self, deliveries: "Sequence[Delivered]") -> Generator[Sleep | Call, Answer | None, None]:
        """Make dead letters of what was fetched, and delete them now and then."""
        shards = self._shards[self._name]
        for given in deliveries:
            if given.queue >= len(shards):
                # Of another topic of the name, which this one has not heard of.
                continue
            place = LeasedRange(self._name, given.queue, given.lease, given.first_offset, given.count)
            yield from self.submit(shards[given.queue], NegativeAcknowledge(GROUP, (place,), 0, "no", dead_letter=True))
            if self.chance.random() < 0.5:
                yield from self._delete_dead_letters(shards[given.queue], given.queue)

    def _delete_dead_letters(self, shard: int, queue: int) -> Generator[Sleep | Call, Answer | None, None]:
        gone = admin_pb2.DeleteDeadLettersRequest(group=GROUP, topic=self._name, queue=queue)
        answer = yield from self._ask(shard, lambda service: service.admin.delete_dead_letters(gone, Principal()))
        if answer.outcome is Outcome.OK and not isinstance(answer.value, Refused):
            self.deleted += answer.value.deleted

    def _ask(
        self, shard: int, call: Callable[["Service"], Coroutine[Any, Any, object]]
    ) -> Generator[Sleep | Call, Answer | None, Answer]:
        """Ask one node after the other until one leads: any other one has no message to give."""

        def ask(node: "Node", number: int, answered: Answered) -> None:
            if node.handles[number].is_leader:
                node.duties.service.ask(call, answered)
            else:
                answered(None, NotLeader(node.handles[number].leader))

        for _ in range(TRIES):
            answer = yield from self.submit(shard, None, tries=1, ask=ask)
            if answer.outcome is not Outcome.REFUSED:
                break
        return answer

    def _call(self, call: TopicCall, name: str, queues: int = 0) -> Generator[Sleep | Call, Answer | None, None]:
        """Do something about a topic, and write down what became of it."""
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
                # The models do not know deletions that are taken back.
                deleting=reason == "TOPIC_DELETING" and name not in TRANSACTED,
            )
        )


def _begin(admin: "Admin", call: TopicCall, name: str, queues: int) -> Coroutine[Any, Any, "Message"]:
    if call is TopicCall.CREATE:
        return admin.create_topic(admin_pb2.CreateTopicRequest(name=name, queue_count=queues), Principal())
    if call is TopicCall.DELETE:
        return admin.delete_topic(admin_pb2.DeleteTopicRequest(name=name), Principal())
    return admin.get_topic(admin_pb2.GetTopicRequest(name=name), Principal())
