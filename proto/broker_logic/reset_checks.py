"""Refuses a reset that would make an inbox apply an old message after newer ones, for the server and `memory://`.

A reset delivers in order, but an inbox skips some of what it delivers. That goes wrong in two ways:

- Without `reapply`, it applies only the messages that it has no row for, such as dead letters.
- With `reapply`, it knows a second copy only if the first copy is in the same replay epoch.

The copies of a message without a key may be on different shards. So a check yields a request for each page that it
needs, and its caller sends it that page.
"""

from collections.abc import Callable, Generator, Iterator, Sequence

from msgspec.structs import asdict, replace

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.overtaking import Replica
from tallymq.proto.broker_logic.reconciliation import OFFSET_MAX, Scan, ScannedMessage, Scanner
from tallymq.proto.broker_logic.resets import ResetRequest, time_text
from tallymq.proto.broker_logic.validation import TIME_MS_MAX
from tallymq.txn.consumption.unhandled import contains
from tallymq.txn.model.answers import QueuePlan, TopicInfo
from tallymq.txn.model.state import CursorState
from tallymq.txn.model.types import Struct

REMEMBERED_MAX = 500_000
"""The most ids or keys that a check keeps in memory."""

_WITHOUT_ROW = (pb.MESSAGE_FATE_DEAD_LETTER, pb.MESSAGE_FATE_UNKNOWN)
_WITH_ROW = (pb.MESSAGE_FATE_ACKNOWLEDGED, pb.MESSAGE_FATE_UNKNOWN)
"""An unknown fate is in both: after a change of its filter, nothing tells which messages the group had handled."""
_UNHANDLED_HINT = (
    "If the handler sets a state, or has no inbox, pass --reapply. If it adds something, as transfers do, pass "
    "--include-overtaken (include_overtaken)."
)
_COPIES_HINT = "To apply them all the same, pass --include-second-copies (include_second_copies)."


class PageRequest(Struct, frozen=True):
    """Asks for a group's messages in a queue, from an offset on."""

    group: str
    topic: str
    queue: int
    offset: int
    with_outbox_ids: bool


class Page(Struct, frozen=True):
    """Some messages of a queue that pass the group's filter.

    A message that the group has certainly skipped has the fate of a dead letter. `next_offset` is OFFSET_MAX after the
    last page, and `read_offset` is the group's position.
    """

    messages: list[ScannedMessage]
    next_offset: int
    read_offset: int
    has_redriven: bool


class TooLarge(Exception):
    """A check has reached the limit that the text names. The caller throws this into a check that has no time left."""


type Check = Generator[PageRequest, Page]


class PageReader:
    """Answers one request of a check. Run `steps` to its end, and then call `page`."""

    def __init__(self, replica: Replica, topic_id: int, wanted: PageRequest) -> None:
        # Only a scan with keys goes on beyond the group's position.
        scan = Scan(**asdict(wanted), with_keys=True)
        self._scanner = Scanner(lambda: replica.view, replica.read, scan)
        self._topic_id = topic_id

    def steps(self) -> Iterator[None]:
        """Read the queue, and yield after each small step. Raises Refused."""
        return self._scanner.run(self._topic_id, 0)

    def page(self) -> Page:
        """Return what was read. Raises Refused."""
        scanned = self._scanner.scanned
        cursor = self._scanner.progress(self._topic_id).cursor
        passed = [_settled(each, cursor) for each in scanned.messages if each.offset not in self._scanner.filtered]
        next_offset = scanned.next_offset if scanned.next_offset < scanned.stop_offset else OFFSET_MAX
        return Page(passed, next_offset, cursor.next_offset, scanned.redriven_until_offset > scanned.start_offset)


def _settled(message: ScannedMessage, cursor: CursorState) -> ScannedMessage:
    """Replace an unknown fate, if the cursor tells more."""
    if message.fate != pb.MESSAGE_FATE_UNKNOWN or message.redriven:
        return message
    if message.offset < cursor.followed_until:
        # The group has finished it at another site, from which its inbox has come.
        return replace(message, fate=pb.MESSAGE_FATE_ACKNOWLEDGED)
    if contains(cursor.skipped, message.offset):
        return replace(message, fate=pb.MESSAGE_FATE_DEAD_LETTER)
    return message


def check_inboxes(request: ResetRequest, topic: TopicInfo, plans: Sequence[QueuePlan]) -> Check:
    """Yield the requests that a reset needs before it begins. Raises Refused."""
    try:
        if request.reapply and not request.include_second_copies:
            yield from _check_second_copies(request, topic, plans)
        elif not request.reapply and topic.ordered_by_key and not request.include_overtaken:
            yield from _check_unhandled(request, topic, plans)
    except TooLarge as limit:
        sought = "second copies of messages from before the position" if request.reapply else "overtaken messages"
        raise Refused(
            Error.OUT_OF_RANGE,
            str(limit),
            message=f"The topic is too large to check for {sought}. Nothing changed.",
            hint=_COPIES_HINT if request.reapply else _UNHANDLED_HINT,
        ) from None


def _check_second_copies(request: ResetRequest, topic: TopicInfo, plans: Sequence[QueuePlan]) -> Check:
    # Without growth, a key-ordered topic has all copies of a message in one queue.
    is_one_queue_enough = topic.ordered_by_key and not topic.earlier_counts
    earlier_ends = {} if is_one_queue_enough else dict.fromkeys(range(len(topic.queue_shards)), OFFSET_MAX)
    earlier_ends |= {each.queue: each.target_offset if each.target_offset > each.first_offset else 0 for each in plans}
    if not any(earlier_ends.values()):
        return
    reapplied_ms: dict[bytes, int] = {}
    found_count = 0
    earliest_ms = TIME_MS_MAX

    def note_reapplied(message: ScannedMessage, _: Page) -> None:
        if message.outbox_id and not message.redriven:
            _remember(reapplied_ms, message.outbox_id, message.visible_time_ms)

    def note_earlier(message: ScannedMessage, _: Page) -> None:
        nonlocal found_count, earliest_ms
        is_copied = message.visible_time_ms <= reapplied_ms.get(message.outbox_id, -1)
        # If the first copy is a dead letter or was skipped, the second takes its place, unless that breaks key order.
        is_replaced = message.fate == pb.MESSAGE_FATE_DEAD_LETTER and not topic.ordered_by_key
        if is_copied and not message.redriven and not is_replaced:
            found_count += 1
            earliest_ms = min(earliest_ms, message.visible_time_ms)

    for plan in plans:
        yield from _read(request, plan.queue, plan.target_offset, plan.epoch_end_offset, note_reapplied)
    if reapplied_ms:
        for queue, end_offset in earlier_ends.items():
            yield from _read(request, queue, 0, end_offset, note_earlier)
    if found_count:
        raise Refused(
            Error.OUT_OF_RANGE,
            f"found {found_count:,}",
            message="The reset would apply second copies of messages from before its position. Nothing changed.",
            hint=f"Begin at {time_text(earliest_ms)} on all queues, so that an inbox knows the copies again. "
            f"If the handler adds something, first undo its rows from that time on. {_COPIES_HINT}",
        )


def _check_unhandled(request: ResetRequest, topic: TopicInfo, plans: Sequence[QueuePlan]) -> Check:
    unhandled: dict[bytes, None] = {}
    """The keys of the messages that may have no inbox row."""
    last_handled: dict[bytes, bytes] = {}
    """For each key, the id of the last message that may have one."""

    def note(message: ScannedMessage, page: Page) -> None:
        if not message.keys or message.repaired:
            return
        key = message.keys[0]
        if message.redriven:
            # A letter that died again looks acknowledged at its first offset, and is applied there.
            is_overtaken = message.fate in _WITHOUT_ROW and last_handled.get(key) not in (None, message.message_id)
        else:
            is_overtaken = message.fate in _WITH_ROW and key in unhandled
        if is_overtaken:
            raise Refused(
                Error.OUT_OF_RANGE,
                f"as for the key of message {message.message_id.hex()}",
                message="An inbox may apply dead letters, or skipped or filtered messages, after later messages of "
                "their keys. Nothing changed.",
                hint=_UNHANDLED_HINT,
            )
        if message.fate in _WITHOUT_ROW:
            _remember(unhandled, key, None)
        if message.fate in _WITH_ROW and not message.redriven and (page.has_redriven or topic.earlier_counts):
            _remember(last_handled, key, message.message_id)

    by_queue = {each.queue: each for each in plans}
    # Ascending, because a key's older messages are in the parents of its queue.
    for queue in range(len(topic.queue_shards)):
        plan = by_queue.get(queue)
        if (plan is not None and plan.has_unhandled) or (unhandled and topic.earlier_counts):
            yield from _read(request, queue, 0 if plan is None else plan.target_offset, None, note)


def _read(
    request: ResetRequest, queue: int, offset: int, end: int | None, note: Callable[[ScannedMessage, Page], None]
) -> Check:
    """Note the messages from an offset on. Without an end, follow the group, whose consumers may be running."""
    wanted = PageRequest(request.group, request.topic, queue, offset, with_outbox_ids=request.reapply)
    end_offset = OFFSET_MAX if end is None else end
    while wanted.offset < end_offset:
        page = yield wanted
        end_offset = page.read_offset if end is None else end
        for message in page.messages:
            if message.offset < end_offset:
                note(message, page)
        wanted = replace(wanted, offset=page.next_offset)


def _remember[Value](known: dict[bytes, Value], name: bytes, value: Value) -> None:
    known[name] = value
    if len(known) > REMEMBERED_MAX:
        raise TooLarge(f"the check remembers at most {REMEMBERED_MAX:,} messages")
