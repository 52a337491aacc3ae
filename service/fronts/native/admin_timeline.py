"""The time-line of a transaction: who prepared, checked and decided it, and what became of its message."""

from __future__ import annotations

from collections.abc import Iterator

from tallymq.proto import admin_pb2
from tallymq.service.core.errors import clipped
from tallymq.service.fronts.native.admin_replies import coordinator_id
from tallymq.txn.model.answers import GroupStanding, HalfInfo, MessageStanding
from tallymq.txn.model.types import StandingStage

TEXT_BYTES_MAX = 1_024

_KINDS = {
    StandingStage.NOT_YET: admin_pb2.TRANSACTION_EVENT_KIND_WAITING,
    StandingStage.LEASED: admin_pb2.TRANSACTION_EVENT_KIND_DELIVERED,
    StandingStage.COMES_AGAIN: admin_pb2.TRANSACTION_EVENT_KIND_DELIVERED,
    StandingStage.ACKNOWLEDGED: admin_pb2.TRANSACTION_EVENT_KIND_ACKNOWLEDGED,
    StandingStage.DEAD_LETTER: admin_pb2.TRANSACTION_EVENT_KIND_DEAD_LETTER,
    StandingStage.BEHIND: admin_pb2.TRANSACTION_EVENT_KIND_WAITING,
}
_TEXTS = {
    StandingStage.COMES_AGAIN: "comes again",
    StandingStage.BEHIND: "waits for another message of its key",
}


def timeline(half: HalfInfo, bit: int, standing: MessageStanding | None) -> Iterator[admin_pb2.TransactionEvent]:
    """Yield the events of one transaction in their order; `standing`: of its message, where it is visible."""
    principal = f", principal {half.principal}" if half.principal else ""
    prepared_by = f"instance {half.instance:016x}, group {half.producer_group}{principal}"
    part_of = f"part of transaction {coordinator_id(half.coordinator).hex()}" if half.coordinator is not None else ""
    yield _event(admin_pb2.TRANSACTION_EVENT_KIND_PREPARED, half.prepared_ms, prepared_by, part_of)
    if half.checks:
        text = f"{half.unanswered} since the last answer" if half.unanswered else ""
        checked = _event(admin_pb2.TRANSACTION_EVENT_KIND_CHECKED, half.first_check_ms, half.asked, text)
        checked.checks, checked.last_time_ms = half.checks, half.last_check_ms
        yield checked
    if half.unknown:
        left = _event(admin_pb2.TRANSACTION_EVENT_KIND_LEFT_IN_DOUBT, 0, half.asked)
        left.checks = half.unknown
        yield left
    yield from _decided(half, bit)
    if standing is not None:
        visible = _event(admin_pb2.TRANSACTION_EVENT_KIND_VISIBLE, standing.visible_ms)
        visible.offset = standing.offset
        yield visible
        yield from map(_group, standing.groups)


def _decided(half: HalfInfo, bit: int) -> Iterator[admin_pb2.TransactionEvent]:
    decided = next((made for made in half.decisions if made.bits >> bit & 1), None)
    if decided is None:
        return
    how, _, reason = decided.decided_by.partition(": ")
    outcome = "commit" if half.committed >> bit & 1 else "roll back"
    why = reason or {"call": "by a call of its producer", "check": "the answer to a check"}.get(how, "")
    by = decided.answered_by or (f"group {half.producer_group}" if how == "call" else how)
    yield _event(admin_pb2.TRANSACTION_EVENT_KIND_DECIDED, decided.time_ms, by, f"{outcome}: {why}")


def _group(standing: GroupStanding) -> admin_pb2.TransactionEvent:
    text = _TEXTS.get(standing.stage, standing.reason)
    event = _event(_KINDS[standing.stage], standing.time_ms, standing.group, text)
    event.attempts = standing.attempts
    return event


def _event(
    kind: admin_pb2.TransactionEventKind, time_ms: int, by: str = "", text: str = ""
) -> admin_pb2.TransactionEvent:
    return admin_pb2.TransactionEvent(
        kind=kind, time_ms=time_ms, by=clipped(by, TEXT_BYTES_MAX), text=clipped(text, TEXT_BYTES_MAX)
    )
