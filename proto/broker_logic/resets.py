"""Resets of a group: the request, its validation, its commands and their protobuf encoding."""

import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from msgspec.structs import asdict, replace

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.bounds import CLOCK_SKEW_MS_MAX
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.validation import (
    QUEUE_COUNT_MAX,
    TIME_MS_MAX,
    check_items,
    check_name,
    check_range,
    check_text,
)
from tallymq.txn.model.answers import QueuePlan, TopicInfo
from tallymq.txn.model.commands import BeginReset, CopyPosition, ResetQueue
from tallymq.txn.model.keys import NUMBER_MAX
from tallymq.txn.model.state import PendingReset
from tallymq.txn.model.types import QueueTarget, Reset

TEXT_BYTES_MAX = 64
"""For the operator's name and the request id."""
CLEARED_AT_ONCE = 256


@dataclass(frozen=True)
class ResetRequest:
    """The fields of ResetGroupRequest. `to` is a value of ResetTo."""

    group: str
    topic: str
    to: int = 0
    time_ms: int = 0
    offset: int = 0
    queue: int | None = None
    reapply: bool = False
    dry_run: bool = False
    operator: str = ""
    request_id: str = ""
    until_time_ms: int = 0
    until_offset: int = 0
    planned_offsets: tuple[int, ...] = ()
    include_overtaken: bool = False
    include_second_copies: bool = False

    @property
    def target(self) -> tuple[int, int]:
        """The offset and the time to plan with."""
        return NUMBER_MAX if self.to == pb.RESET_TO_LATEST else self.offset, self.time_ms

    @property
    def bound(self) -> tuple[int, int] | None:
        """The offset and the time at which the range ends, if only a range is reapplied."""
        return (self.until_offset, self.until_time_ms) if self.until_offset or self.until_time_ms else None


@dataclass(frozen=True)
class ResetResult:
    """A reset's log entry and its plan. A retry has no plan, unless its range has left messages out."""

    reset: Reset
    plans: list[QueuePlan]


def request_of(message: pb.ResetGroupRequest) -> ResetRequest:
    """Decode a request."""
    given = {field.name: value for field, value in message.ListFields()}
    given["planned_offsets"] = tuple(message.planned_offsets)
    return ResetRequest(**dict[str, Any](given, group=message.group, topic=message.topic))


def check_reset(request: ResetRequest, now_ms: int) -> None:
    """Reject an invalid request."""
    check_name(request.group, "group")
    check_name(request.topic, "topic")
    check_text(request.operator, 0, TEXT_BYTES_MAX, "operator")
    check_text(request.request_id, 0, TEXT_BYTES_MAX, "request_id")
    check_range(request.time_ms, 0, TIME_MS_MAX, "time_ms")
    if not request.to:
        raise Refused(Error.MISSING_FIELD, "to")
    if request.to not in pb.ResetTo.values():
        raise Refused(Error.OUT_OF_RANGE, f"to is {request.to}")
    if (request.to == pb.RESET_TO_TIME) != bool(request.time_ms):
        raise Refused(Error.OUT_OF_RANGE, "a reset to a time and time_ms go together")
    if request.offset and request.to != pb.RESET_TO_OFFSET:
        raise Refused(Error.OUT_OF_RANGE, "offset is only for a reset to an offset")
    check_past(request.time_ms, now_ms, "Check the time zone. To skip all stored messages, reset to `latest`.")
    check_items(len(request.planned_offsets), 0, QUEUE_COUNT_MAX, "planned_offsets")
    if request.planned_offsets and (request.to != pb.RESET_TO_LATEST or request.reapply):
        raise Refused(Error.OUT_OF_RANGE, "planned_offsets is only for a reset to the end, without reapply")
    if request.bound:
        _check_bound(request, now_ms)
    elif request.include_overtaken and request.reapply:
        raise Refused(Error.OUT_OF_RANGE, "with reapply, include_overtaken is only for a range, so it needs until")
    if request.include_second_copies and not request.reapply:
        raise Refused(Error.OUT_OF_RANGE, "include_second_copies needs reapply")


def _check_bound(request: ResetRequest, now_ms: int) -> None:
    check_range(request.until_time_ms, 0, TIME_MS_MAX, "until_time_ms")
    if not request.reapply:
        hint = "Without it, inboxes skip every message that they have applied."
        raise Refused(Error.OUT_OF_RANGE, "until bounds reapply, so it needs reapply", hint=hint)
    if request.until_time_ms and request.until_offset:
        raise Refused(Error.OUT_OF_RANGE, "until is a time or an offset, not both")
    is_empty = 0 < request.until_time_ms <= request.time_ms or 0 < request.until_offset <= request.offset
    if is_empty or request.to == pb.RESET_TO_LATEST:
        raise Refused(Error.OUT_OF_RANGE, "until must be after the position of the reset")
    check_past(request.until_time_ms, now_ms, "Check the time zone. To reapply up to the end, give no bound.")


def check_past(time_ms: int, now_ms: int, hint: str) -> None:
    """Reject a time that is further ahead than clocks may differ.

    Such a time is probably in the wrong zone, and would skip the whole backlog.
    """
    if time_ms > now_ms + CLOCK_SKEW_MS_MAX:
        raise Refused(
            Error.OUT_OF_RANGE, f"it is now {time_text(now_ms)}", message="The time is in the future.", hint=hint
        )


def queues_to_reset(request: ResetRequest, topic: TopicInfo) -> Sequence[int]:
    """Return the queues that a request is for. Raises Refused."""
    count = len(topic.queue_shards)
    if topic.deleting:
        raise Refused(Error.TOPIC_DELETING, topic.name)
    if request.queue is None:
        if (request.to == pb.RESET_TO_OFFSET or request.until_offset) and count > 1:
            hint = "Each queue has its own offsets: name the queue, or reset to a time."
            raise Refused(
                Error.MISSING_FIELD, f"{topic.name} has {count}", message="An offset needs a queue.", hint=hint
            )
        return range(count)
    if request.queue >= count:
        raise Refused(Error.UNKNOWN_QUEUE, f"{topic.name} has {count} queues")
    return [request.queue]


def bounded(plans: Sequence[QueuePlan], to_bound: Sequence[QueuePlan]) -> list[QueuePlan]:
    """Return plans whose range ends where a reset to the bound would continue."""
    return [replace(plan, until_offset=end.target_offset) for plan, end in zip(plans, to_bound, strict=True)]


def with_epoch_ends(plans: Sequence[QueuePlan], *, can_spare_unread: bool) -> list[QueuePlan]:
    """Return plans that keep their `read_offset` only if a new replay epoch is to end there.

    A group that has read nothing has only one reason to reapply: its inbox has rows from a former group of its name.
    """
    spares_unread = can_spare_unread and any(each.read_offset for each in plans)
    return [replace(each, read_offset=each.read_offset if spares_unread else None, overtaken=0) for each in plans]


def with_overtaken(plans: Sequence[QueuePlan], afterwards: Sequence[QueuePlan]) -> list[QueuePlan]:
    """Return the plans of a reapplied range with what it has left out, as later plans of the same queues tell."""
    return [
        replace(plan, overtaken=later.overtaken if plan.replayed else 0)
        for plan, later in zip(plans, afterwards, strict=True)
    ]


def reapplies_before_split(request: ResetRequest, plans: Sequence[QueuePlan]) -> bool:
    """Return whether a reset moves only one queue, and reapplies messages whose keys may have left that queue."""
    moves_one_queue = request.queue is not None and not request.bound
    plan = plans[0]
    return moves_one_queue and request.reapply and plan.target_offset < min(plan.split_offset, plan.next_offset)


def check_added_queues(topic: TopicInfo, queue: int, plans: Sequence[QueuePlan]) -> None:
    """Raise Refused if the group has read a queue that took keys from `queue`. `plans` are those of all queues."""
    count = min(each for each in (*topic.earlier_counts, len(topic.queue_shards)) if queue < each)
    for plan in plans[queue + count :: count]:
        if plan.next_offset > plan.first_offset:
            raise Refused(
                Error.OUT_OF_RANGE,
                f"queue {plan.queue} has taken keys from queue {queue}",
                message="Later messages in an added queue may have overtaken those of this queue. Nothing changed.",
                hint="Reset all queues together. If the handler adds something, as transfers do, reapply a range with "
                "--until and --include-overtaken.",
            )


def as_planned(request: ResetRequest, plans: list[QueuePlan]) -> list[QueuePlan]:
    """Return the plans of a reset to the end, which stop where the queues ended in its dry run. Raises Refused."""
    if not request.planned_offsets:
        return plans
    if len(request.planned_offsets) != len(plans):
        detail = f"the plan was for {len(request.planned_offsets)} queues, and the reset is for {len(plans)}"
        raise Refused(Error.OUT_OF_RANGE, detail, hint="Plan the reset again.")
    # A group that has passed the planned end meanwhile must not go back.
    return [
        replace(plan, target_offset=min(max(planned, plan.first_offset, plan.floor_offset), plan.end_offset))
        for plan, planned in zip(plans, request.planned_offsets, strict=True)
    ]


def begin_command(request: ResetRequest, topic: TopicInfo, plans: Sequence[QueuePlan], principal: str) -> BeginReset:
    """Return the command that carries out a plan. Raises Refused for an offset past the end."""
    if request.offset > plans[0].end_offset:
        hint = "To skip all stored messages, reset to `latest`."
        raise Refused(
            Error.OUT_OF_RANGE, f"offset is {request.offset}, the queue ends at {plans[0].end_offset}", hint=hint
        )
    by = request.operator or principal
    if principal and by != principal:
        by = f"{principal} ({by})"
    totals = sum(each.replayed for each in plans), sum(each.skipped for each in plans)
    request_id = request.request_id or secrets.token_hex(16)
    reset = Reset(topic.name, _target_text(request), by, request_id, request.reapply, *totals)
    if request.bound:
        reset = replace(reset, until=_bound_text(request), appends=True, include_overtaken=request.include_overtaken)
    elif request.reapply:
        reset = replace(reset, spares_unread=all(each.read_offset is not None for each in plans))
    has_ends = reset.appends or reset.spares_unread
    targets = (QueueTarget(each.queue, each.target_offset, each.epoch_end_offset if has_ends else 0) for each in plans)
    return BeginReset(request.group, topic.topic_id, reset, tuple(targets))


def as_pending(command: BeginReset) -> PendingReset:
    """Return a reset that has not begun in the form of one that has, to check it."""
    return PendingReset(command.group, 0, command.topic_id, command.reset, command.targets)


def queue_command(pending: PendingReset, target: QueueTarget) -> ResetQueue | CopyPosition:
    """Return the command that carries out a reset or a start on one queue."""
    reset = pending.reset
    place = (reset.topic, pending.topic_id, target.queue, target.offset)
    if reset.like:
        return CopyPosition(pending.group, pending.deletion, *place, reset.time_ms, reset.like)
    # Stored data: only a reset without `appends` gets here with `until`.
    is_bound_at_start = bool(reset.until) and target.until_offset <= target.offset
    reapply = reset.reapply and not is_bound_at_start
    epoch_end = target.until_offset, reset.spares_unread
    return ResetQueue(pending.group, pending.deletion, *place, reset.time_ms, reapply, CLEARED_AT_ONCE, *epoch_end)


def _target_text(request: ResetRequest) -> str:
    if request.to == pb.RESET_TO_TIME:
        text = time_text(request.time_ms)
    elif request.to == pb.RESET_TO_OFFSET:
        text = f"offset {request.offset}"
    else:
        text = "earliest" if request.to == pb.RESET_TO_EARLIEST else "latest"
    return text if request.queue is None else f"{text} on queue {request.queue}"


def _bound_text(request: ResetRequest) -> str:
    if request.until_time_ms:
        return time_text(request.until_time_ms)
    return f"offset {request.until_offset}" if request.until_offset else ""


def time_text(time_ms: int) -> str:
    """Return a time in UTC, as a reset takes it."""
    return datetime.fromtimestamp(time_ms / 1_000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def reset_message(reset: Reset, finished: bool) -> pb.GroupReset:
    """Encode a log entry."""
    fields = asdict(reset)
    for internal in ("request_id", "like", "appends", "include_overtaken", "spares_unread"):
        del fields[internal]
    return pb.GroupReset(**fields, finished=finished)


def _plan_message(plan: QueuePlan, *, reapply: bool) -> pb.QueueReset:
    fields = asdict(plan)
    for internal in ("others_redrives", "until_offset", "read_offset", "split_offset", "has_unhandled"):
        del fields[internal]
    reapplied = plan.reapplied if reapply else 0
    return pb.QueueReset(**fields, replayed=plan.replayed, skipped=plan.skipped, reapplied=reapplied)


def reset_reply(result: ResetResult) -> pb.ResetGroupReply:
    """Encode the result of a reset or a dry run."""
    queues = [_plan_message(each, reapply=result.reset.reapply) for each in result.plans]
    return pb.ResetGroupReply(reset=reset_message(result.reset, bool(result.reset.time_ms)), queues=queues)
