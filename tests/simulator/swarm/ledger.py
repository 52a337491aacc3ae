"""What producers sent and were told, and their database, which decides every transaction."""

from dataclasses import dataclass, field

from tests.simulator.watch import Violation

WILL = "will"
"""The key of every MQTT will."""


@dataclass
class Sent:
    """A message. Its body starts with its number. `transaction` is 0 for a plain one, and times are of the run."""

    number: int
    topic: str
    key: str
    began_us: int
    transaction: int = 0
    delivery_time_ms: int = 0
    stored_us: int | None = None
    """When its producer learned that it is stored."""
    id: str = ""
    may_be_cancelled: bool = False

    @property
    def tag(self) -> str:
        """What filters select it by. An MQTT will has none."""
        return "" if self.key == WILL else "odd" if self.number % 2 else "even"

    @property
    def body(self) -> bytes:
        """Bodies differ in size, so that a wrong share of a batch shows in the usage."""
        return b"%d " % self.number + bytes(self.number * 37 % 200)


def number_of(body: bytes) -> int:
    """Return the number of the message with this body."""
    return int(body.partition(b" ")[0])


@dataclass
class Promises:
    """What clients were told. A new epoch takes back what they were told after its backup."""

    visible: set[int] = field(default_factory=set)
    """The messages that must become visible, unless they are cancelled or their topic is deleted."""
    cancelled: set[int] = field(default_factory=set)


class Ledger:
    """The clients' side of a run."""

    def __init__(self) -> None:
        self.messages: dict[int, Sent] = {}
        self.promises = Promises()
        self.tokens: dict[tuple[int, str, str], int] = {}
        """The highest fencing token by topic id, group and key. Consumers keep them through a restore."""
        self.deleted_us: dict[str, int] = {}
        """When each topic's deletion was last confirmed or completed."""
        self.may_be_partial: set[int] = set()
        """The transactions that a recovery may have cut in two."""
        self._markers: dict[int, bool] = {}

    def add(self, topic: str, key: str, now_us: int) -> Sent:
        """Return a new message."""
        sent = Sent(len(self.messages) + 1, topic, key, now_us)
        self.messages[sent.number] = sent
        return sent

    def decide(self, transaction: int, *, commit: bool) -> bool:
        """Write a transaction's marker row, unless there is one. Return whether the transaction has committed."""
        return self._markers.setdefault(transaction, commit)

    def check_visible(self, sent: Sent, now_ms: int) -> None:
        """Raise Violation unless a message may become visible now."""
        if sent.transaction and not self._markers.get(sent.transaction):
            raise Violation(f"atomicity: {sent} is visible, but its transaction has not committed")
        if sent.number in self.promises.cancelled:
            raise Violation(f"cancellation: {sent} is visible")
        if now_ms < sent.delivery_time_ms:
            raise Violation(f"delay: {sent} is visible at {now_ms}")

    def missing(self, visible: set[int]) -> str:
        """Describe a message that is not visible, although it was promised or a part of its transaction is."""
        begun = {self.messages[number].transaction for number in visible} - self.may_be_partial - {0}
        for sent in self.messages.values():
            if sent.number in visible or sent.may_be_cancelled or sent.began_us <= self.deleted_us.get(sent.topic, -1):
                continue
            if sent.transaction in begun:
                return f"atomicity: {sent} is not visible, unlike the rest of its transaction"
            if sent.number in self.promises.visible:
                return f"durability: {sent} is not visible"
        return ""
