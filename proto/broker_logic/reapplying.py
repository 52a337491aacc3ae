"""`group reset --reapply --until`, for the server and `memory://`: finds the messages of a range, a page at a time."""

from collections.abc import Iterator
from functools import partial

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.overtaking import Check, Finished, Replica
from tallymq.proto.broker_logic.reconciliation import Scan, Scanner, repair_check, without_overtaken
from tallymq.proto.broker_logic.validation import LIMIT_MAX
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import ReapplyRange, Redeliver
from tallymq.txn.model.state import PendingReset
from tallymq.txn.model.types import QueueTarget

_FINISHED = (pb.MESSAGE_FATE_ACKNOWLEDGED, pb.MESSAGE_FATE_UNKNOWN)


class RangePage:
    """The finished messages of a range on one queue, from `offset` on.

    Run `select` to its end, and then `check` for as long as there is time. The state may change between two steps.
    """

    def __init__(
        self, replica: Replica, topic: TopicInfo, pending: PendingReset, target: QueueTarget, offset: int
    ) -> None:
        self._replica = replica
        self._topic = topic
        self._pending = pending
        self._target = target
        self._offset = offset
        self._offsets: tuple[int, ...] = ()
        self._check: Check[Finished] | None = None
        self._next_offset = offset

    def select(self) -> Iterator[None]:
        """Find the messages that the group has finished, and that its filter passes. Raises Refused."""
        replica = self._replica
        until_offset = self._target.until_offset
        scan = Scan(self._pending.group, self._topic.name, self._target.queue, self._offset)
        scanner = Scanner(lambda: replica.view, replica.read, scan)
        yield from scanner.run(self._topic.topic_id, 0, min(LIMIT_MAX, until_offset - self._offset))
        scanned = scanner.scanned
        # A redriven copy stands for a message at an earlier offset, which decides whether it is in the range.
        self._offsets = tuple(
            each.offset
            for each in scanned.messages
            if each.offset < until_offset and each.fate in _FINISHED
            if not each.redriven and each.offset not in scanner.filtered
        )
        is_rest_unread = scanned.next_offset >= scanned.stop_offset
        self._next_offset = until_offset if is_rest_unread else min(scanned.next_offset, until_offset)
        if self._offsets and needs_check(self._topic, self._pending):
            ranges = [(each.queue, each.offset, each.until_offset) for each in self._pending.targets]
            self._check = repair_check(replica, self._topic, self._redelivery(), ranges)

    def check(self) -> Iterator[None]:
        """Look for later messages of their keys, where key order demands it."""
        if self._check is not None:
            yield from self._check.steps()

    def command(self) -> ReapplyRange:
        """Return the command that appends the messages, except those that are overtaken or may be."""
        pending = self._pending
        target = self._target
        kept = self._redelivery() if self._check is None else without_overtaken(self._redelivery(), self._check)
        return ReapplyRange(
            pending.group,
            pending.deletion,
            self._topic.name,
            pending.topic_id,
            target.queue,
            self._offset,
            pending.reset.time_ms,
            first_offset=target.offset,
            until_offset=target.until_offset,
            next_offset=self._next_offset,
            offsets=kept.offsets,
            checked_offsets=kept.checked_offsets,
            overtaken=len(self._offsets) - len(kept.offsets),
        )

    def _redelivery(self) -> Redeliver:
        pending = self._pending
        return Redeliver(pending.group, self._topic.name, pending.topic_id, self._target.queue, self._offsets, 0)


def needs_check(topic: TopicInfo, pending: PendingReset) -> bool:
    """Return whether a reset appends messages, and must leave out the overtaken ones."""
    return pending.reset.appends and topic.ordered_by_key and not pending.reset.include_overtaken


class RangeCheck:
    """Checks a reset's ranges before it begins. Run `steps` for as long as there is time, and then read `objection`.

    Unlike a redrive, a reset must not go on without the overtaken messages: a second run would apply the others again.
    """

    def __init__(self, replica: Replica, topic: TopicInfo, planned: PendingReset) -> None:
        self._page = partial(RangePage, replica, topic, planned)
        self._targets = planned.targets
        self.objection = "the range is too large to check"
        """Empty once all messages are known not to be overtaken."""

    def steps(self) -> Iterator[None]:
        """Read the queues, and yield after each small step. Raises Refused."""
        for target in self._targets:
            offset = target.offset
            while offset < target.until_offset:
                page = self._page(target, offset)
                yield from page.select()
                yield from page.check()
                command = page.command()
                if command.overtaken:
                    self.objection = f"on queue {target.queue}"
                    return
                offset = command.next_offset
        self.objection = ""


def overtaken(detail: str) -> Refused:
    """Return the refusal of a range that would set keys back."""
    return Refused(
        Error.OUT_OF_RANGE,
        detail,
        message="Later messages of the same keys have overtaken messages of the range, or may have. Nothing changed.",
        hint="If the handler sets a state, reapply without until, so that the later messages follow again. If it adds "
        "something, as transfers do, pass --include-overtaken (include_overtaken).",
    )
