"""What the clients of one topic sent and got, and the checks of that history."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import StrEnum

from tests.workloads.bodies import now_us


class Outcome(StrEnum):
    """What a sender knows about its message."""

    ACKNOWLEDGED = "acknowledged"
    """Stored. For a half message, the sender has also decided to commit it."""
    REFUSED = "refused"
    """Rolled back, or rejected with a definite error."""
    UNKNOWN = "unknown"


@dataclass
class Send:
    """One message, which its body identifies. The messages of a key come from one thread."""

    body: str
    key: str
    outcome: Outcome = Outcome.UNKNOWN
    began_us: int = field(default_factory=now_us)
    ended_us: int = 0

    def end(self, outcome: Outcome) -> None:
        """Record the outcome."""
        self.ended_us, self.outcome = now_us(), outcome


@dataclass
class Delivery:
    """One message as a consumer got it."""

    body: str
    is_final: bool = False
    """Whether the protocol promises that it does not come again."""
    at_us: int = field(default_factory=now_us)


@dataclass
class Ledger:
    """The history of one topic, and what is promised for it."""

    topic: str
    is_ordered: bool = False
    is_stored_once: bool = True
    is_all_delivered: bool = True
    is_sent_directly: bool = True
    """False if an outbox or another site acknowledges the messages, so that the cluster gets them later."""
    sends: list[Send] = field(default_factory=list)
    deliveries: list[Delivery] = field(default_factory=list)
    stored: list[str] = field(default_factory=list)
    """The bodies in the topic at the end of the run."""

    def begin(self, body: str, key: str = "") -> Send:
        """Record a message before it is sent."""
        send = Send(body, key)
        self.sends.append(send)
        return send

    def deliver(self, body: str, is_final: bool = False) -> Delivery:
        """Record a delivery."""
        delivery = Delivery(body, is_final)
        self.deliveries.append(delivery)
        return delivery

    def having(self, outcome: Outcome) -> list[Send]:
        """Return the messages with this outcome."""
        return [send for send in self.sends if send.outcome is outcome]

    def undelivered(self) -> list[str]:
        """Return the acknowledged or stored messages that the consumer has yet to get."""
        due = {send.body for send in self.having(Outcome.ACKNOWLEDGED)} | set(self.stored)
        return sorted(due - {each.body for each in self.deliveries}) if self.is_all_delivered else []


def check(ledger: Ledger) -> list[str]:
    """Return one line for each violation in the history of a topic that has come to rest."""
    delivered = [each.body for each in ledger.deliveries]
    kept = [*(send.body for send in ledger.having(Outcome.ACKNOWLEDGED)), *delivered]
    found = [
        *(f"lost: {body}" for body in _missing(kept, ledger.stored)),
        *(f"never delivered: {body}" for body in ledger.undelivered()),
        *_forbidden(ledger, "stored", ledger.stored),
        *_forbidden(ledger, "delivered", delivered),
        *_stored_twice(ledger, ledger.stored),
        *_delivered_again(ledger),
        *_out_of_order(ledger, "stored", ledger.stored),
        *_out_of_order(ledger, "delivered", delivered),
    ]
    return [f"{ledger.topic}: {line}" for line in found]


def check_kept(ledger: Ledger, until_us: int, stored: Sequence[str]) -> list[str]:
    """Return one line for each message that was delivered before this time and is no longer stored."""
    delivered = [each.body for each in ledger.deliveries if each.at_us < until_us]
    return [f"{ledger.topic}: lost: {body}" for body in _missing(delivered, stored)]


def check_restored(ledger: Ledger, began_us: int, visible: Sequence[str], committed: Sequence[str]) -> list[str]:
    """Return the violations in a topic as restored from a backup that began at `began_us`.

    `visible` is its content after the restore, and `committed` after committing everything that was in doubt.
    """
    sends = ledger.having(Outcome.ACKNOWLEDGED) if ledger.is_sent_directly else []
    acknowledged = [send.body for send in sends if send.ended_us < began_us]
    delivered = [each.body for each in ledger.deliveries if each.at_us < began_us]
    found = [
        *(f"lost: {body}" for body in sorted({*_missing(delivered, visible), *_missing(acknowledged, committed)})),
        *_forbidden(ledger, "stored", visible),
        *_stored_twice(ledger, visible),
        *_out_of_order(ledger, "stored", visible),
    ]
    return [f"{ledger.topic} in the backup: {line}" for line in found]


def _missing(wanted: Iterable[str], present: Iterable[str]) -> list[str]:
    return sorted(set(wanted) - set(present))


def _forbidden(ledger: Ledger, how: str, bodies: Sequence[str]) -> Iterator[str]:
    outcomes = {send.body: send.outcome for send in ledger.sends}
    for body in dict.fromkeys(bodies):
        if body not in outcomes:
            yield f"{how} but never sent: {body}"
        elif outcomes[body] is Outcome.REFUSED:
            yield f"{how} although refused or rolled back: {body}"


def _stored_twice(ledger: Ledger, bodies: Sequence[str]) -> Iterator[str]:
    if ledger.is_stored_once:
        yield from (f"stored {count} times: {body}" for body, count in Counter(bodies).items() if count > 1)


def _delivered_again(ledger: Ledger) -> Iterator[str]:
    finished = set()
    for delivery in ledger.deliveries:
        if delivery.body in finished:
            yield f"delivered again: {delivery.body}"
        if delivery.is_final:
            finished.add(delivery.body)


def _out_of_order(ledger: Ledger, how: str, bodies: Sequence[str]) -> Iterator[str]:
    """No message may first appear before an earlier, acknowledged one of its key. An unanswered one may come late."""
    if not ledger.is_ordered:
        return
    places = {body: place for place, body in enumerate(dict.fromkeys(bodies))}
    previous: dict[str, str] = {}
    for send in ledger.sends:
        earlier = previous.get(send.key)
        if earlier and send.body in places and places.get(earlier, len(places)) > places[send.body]:
            yield f"{how} out of order: {send.body} before {earlier}"
        if send.outcome is Outcome.ACKNOWLEDGED:
            previous[send.key] = send.body
