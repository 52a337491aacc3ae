"""One transaction and its timeline: when it was prepared, checked and decided, and what happened to its message."""

from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum, auto

from tallymq._base.formats import counted
from tallymq.proto.broker_logic.model import TopicContents, Transaction
from tallymq.service.core.errors import clipped
from tallymq.txn.model.answers import DecisionInfo, GroupDelivery, MessageDelivery
from tallymq.txn.model.types import DeliveryStage, Inherited, TransactionState

TEXT_BYTES_MAX = 1_024


class EventKind(Enum):
    """The kinds of events in a timeline. Older nodes and gateways cannot decode a new one: use `Event.exact_kind`."""

    PREPARED = auto()
    CHECKED = auto()
    LEFT_IN_DOUBT = auto()
    DECIDED = auto()
    VISIBLE = auto()
    DELIVERED = auto()
    ACKNOWLEDGED = auto()
    DEAD_LETTER = auto()
    WAITING = auto()
    EARLIER_EPOCH = auto()


@dataclass
class Event:
    """An entry of a timeline. `by` names the actor. Fields that do not apply to its kind are zero or empty."""

    kind: EventKind
    time_ms: int
    by: str = ""
    text: str = ""
    checks: int = 0
    last_time_ms: int = 0
    offset: int = 0
    attempts: int = 0
    exact_kind: str = ""
    """The name of a newer kind, which replaces `kind` in the reply."""

    def __post_init__(self) -> None:
        self.by, self.text = clipped(self.by, TEXT_BYTES_MAX), clipped(self.text, TEXT_BYTES_MAX)


_KINDS = {
    DeliveryStage.NOT_YET: EventKind.WAITING,
    DeliveryStage.LEASED: EventKind.DELIVERED,
    DeliveryStage.AWAITS_RETRY: EventKind.DELIVERED,
    DeliveryStage.ACKNOWLEDGED: EventKind.ACKNOWLEDGED,
    DeliveryStage.DEAD_LETTER: EventKind.DEAD_LETTER,
    DeliveryStage.BEHIND: EventKind.WAITING,
}
_TEXTS = {DeliveryStage.AWAITS_RETRY: "comes again", DeliveryStage.LEASED: ""}
_INHERITED = {
    Inherited.WHOLE: "in doubt at a restore or recovery, so producers can only commit it",
    Inherited.ROLLBACK_REFUSED: "a producer answered rollback for its batch, which an operator must confirm",
    Inherited.INCOMPLETE: "another part of it is lost, so only an operator can decide it",
}


def timeline(transaction: Transaction, delivery: MessageDelivery | None) -> Iterator[Event]:
    """Yield a transaction's events in order. `delivery` is the state of its message, None unless that is visible."""
    half = transaction.half
    principal = f", principal {half.principal}" if half.principal else ""
    prepared_by = f"instance {half.instance:016x}, group {half.producer_group}{principal}"
    yield Event(EventKind.PREPARED, half.prepared_ms, prepared_by, _prepared_text(transaction))
    if half.checks:
        # An answer that decides leaves the count as it is.
        is_answered = transaction.decision is not None and transaction.decision.decided_by.startswith("check")
        text = f"{half.unanswered} since the last answer" if half.unanswered and not is_answered else ""
        yield Event(EventKind.CHECKED, half.first_check_ms, half.asked, text, half.checks, half.last_check_ms)
    # A participant counts the answers of its coordinator's shard, which say nothing about the producer.
    if half.unknown and half.coordinator is None:
        yield Event(EventKind.LEFT_IN_DOUBT, 0, half.asked, checks=half.unknown)
    if half.inherited and transaction.state is TransactionState.IN_DOUBT:
        yield Event(EventKind.EARLIER_EPOCH, 0, text=_INHERITED[half.inherited])
    if transaction.decision is not None:
        yield _decision_event(transaction, transaction.decision)
    if delivery is not None:
        yield Event(EventKind.VISIBLE, delivery.visible_ms, offset=delivery.offset)
        yield from map(_group_event, delivery.groups)


def _prepared_text(transaction: Transaction) -> str:
    """Return where a message is decided, or what an operator would decide about."""
    if not transaction.decides_itself:
        return f"part of transaction {transaction.deciding_id.hex()}"
    return contents_text(transaction) if transaction.state is TransactionState.IN_DOUBT else ""


def contents_text(transaction: Transaction) -> str:
    """Return a transaction's topics and keys in one line."""
    if transaction.contents is None or not transaction.contents.topics:
        return f"messages on {transaction.half.topic}, and perhaps on other topics"
    texts = [*map(_topic_text, transaction.contents.topics)]
    return "; ".join(texts if transaction.contents.is_complete else [*texts, "further messages could not be read"])


def _topic_text(contents: TopicContents) -> str:
    text = f"{counted(contents.messages, 'message')} on {contents.topic}"
    if not contents.keys:
        return text
    keys = ", ".join(key.decode(errors="backslashreplace") for key in contents.keys)
    return f"{text}, keys: {keys}{'' if contents.has_all_keys else ' and more'}"


def _decision_event(transaction: Transaction, decision: DecisionInfo) -> Event:
    how, _, reason = decision.decided_by.partition(": ")
    outcome = "commit" if transaction.state is TransactionState.COMMITTED else "roll back"
    why = reason or {"call": "by a call of its producer", "check": "the answer to a check"}.get(how, "")
    by = decision.answered_by or (f"group {transaction.half.producer_group}" if how == "call" else how)
    return Event(EventKind.DECIDED, decision.time_ms, by, f"{outcome}: {why}")


def _group_event(delivery: GroupDelivery) -> Event:
    text = _TEXTS.get(delivery.stage, delivery.reason or delivery.detail)
    if delivery.stage is DeliveryStage.AWAITS_RETRY and delivery.reason:
        text = f"{text}: {delivery.reason}"
    kind = _KINDS.get(delivery.stage, EventKind.ACKNOWLEDGED)
    exact_kind = "" if delivery.stage in _KINDS else delivery.stage.name
    return Event(kind, delivery.time_ms, delivery.group, text, attempts=delivery.attempts, exact_kind=exact_kind)
