"""The state that all parts of the in-memory broker share. Callers hold the broker's lock."""

from collections.abc import Sequence

from msgspec.structs import replace

from tallymq.memory.clock import Clock
from tallymq.memory.faults import Faults
from tallymq.memory.shard import Shard
from tallymq.memory.streams import ReplyQueue, StreamHandler
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.limits import GroupLimits, TopicLimits
from tallymq.txn.consumption.group import default_group
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import Command, RaiseVersion
from tallymq.txn.model.outcomes import Rejection, Result
from tallymq.txn.model.types import STATE_MACHINE_VERSION, GroupChanged, QueueGrew
from tallymq.txn.queries import lookup

PRINCIPAL = ""
"""In-memory clients are anonymous."""


class State:
    """The shard, the clock, the armed faults and the open streams."""

    node = "memory"

    def __init__(self, bytes_max: int, check_after_ms: int, orphan_after_ms: int) -> None:
        self.check_after_ms = check_after_ms
        self.orphan_after_ms = orphan_after_ms
        self.shard = Shard(bytes_max)
        self.faults = Faults()
        self.topic_limits = TopicLimits()
        self.group_limits = GroupLimits()
        self.throttled: dict[str, int] = {}
        """When to wake each topic on which a group waits for its rate."""
        self.streams: dict[StreamHandler, ReplyQueue] = {}
        self.woken: set[str] = set()
        """Topics that have new messages or new consumer credit."""
        self.armed_ms = 0
        """When the clients' timers fire next; 0 if they must be set again."""
        self.clock = Clock()
        self.apply(RaiseVersion(STATE_MACHINE_VERSION))

    @property
    def now_ms(self) -> int:
        """Unix milliseconds: monotonic, plus the time that the test has skipped."""
        return self.clock.now_ms()

    def skip_ms(self, ms: int) -> None:
        """Advance the clock. What becomes due runs when the lock is released."""
        self.clock.skip(ms)
        self.armed_ms = 0

    def apply(self, command: Command, bodies: Sequence[bytes] = ()) -> Result:
        """Apply a command to the state machine. Raises MemoryFull."""
        result, notices = self.shard.apply(command, self.now_ms, bodies)
        for notice in notices:
            if isinstance(notice, QueueGrew):
                self.woken.add(notice.topic)
            elif isinstance(notice, GroupChanged):
                self.woken.update(topic.name for topic in lookup.topics(self.shard.view, "", 1 << 31))
        return result

    def topic(self, name: str) -> TopicInfo:
        """Return a topic. Raises Refused if there is none."""
        if (info := lookup.topic(self.shard.view, name)) is None:
            raise Refused(Error.UNKNOWN_TOPIC, name)
        return info

    def queue_count(self, topic: str) -> int:
        """Return how many queues a topic has; 0 if there is none."""
        info = lookup.topic(self.shard.view, topic)
        return 0 if info is None else len(info.queue_shards)

    def require(self, command: Command, bodies: Sequence[bytes] = ()) -> Result:
        """Apply a command. Raises Refused if the state machine rejects it, or MemoryFull."""
        result = self.apply(command, bodies)
        if isinstance(result, Rejection):
            raise Refused(Error[result.value], time_ms=self.now_ms if result.value.startswith("DEADLINE_") else 0)
        return result

    def ensure_group(self, name: str) -> int:
        """Create a group with default settings if it is new. Return the index of the name's last deletion."""
        known = lookup.group_record(self.shard.view, name)
        deletion = 0 if known is None else known.deletion
        self.apply(replace(default_group(name), deletion=deletion))
        return deletion

    def fail_stream(self, handler: StreamHandler, error: BaseException) -> None:
        """End a stream with an error, unless it has ended already."""
        replies = self.streams.pop(handler, None)
        if replies is not None:
            handler.left()
            replies.fail(error)

    def disconnect(self, handler: StreamHandler) -> None:
        """Simulate the loss of a stream's connection."""
        self.fail_stream(handler, ConnectionResetError("the broker in memory lost the connection, as the test asked"))
