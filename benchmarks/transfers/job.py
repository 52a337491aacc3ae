"""The descriptions of the work, as they are passed to the sender and the receiver."""

import json
import sys
from dataclasses import asdict, dataclass

ACCOUNTS = 10_000
HOT_ACCOUNTS = 4
DEBIT = "UPDATE account SET balance = balance - 1 WHERE id = %s"
CREDIT = "UPDATE account SET balance = balance + 1 WHERE id = %s"


@dataclass(frozen=True)
class Shape:
    """How the two applications work. The polled table's receiver commits in groups if `batch` is set."""

    callers: int = 16
    processes: int = 1
    """The senders among which the callers are divided. With several, only `callers` and the receiver's fields apply."""
    is_async: bool = False
    mode: str = "half"
    """The client's mode, or "relay" for a plain INSERT and `tallymq relay`."""
    batch: int = 0
    group_commit: int = 0
    is_hot: bool = False
    """Whether all callers debit the same few accounts."""
    rate: float = 0.0
    """Transfers per second of all callers together, or 0 for as many as they can."""
    has_old_snapshot: bool = False
    """Whether a reader keeps a snapshot of the source open, so that nothing deleted can be vacuumed."""


@dataclass(frozen=True)
class Run:
    """One run of a sender that stays up, in any language. It answers with the seconds of each transaction, as JSON."""

    topics: tuple[str, ...]
    """Each transaction publishes one message to each of these."""
    seconds: float
    callers: int = Shape.callers
    payees: int = ACCOUNTS
    """The number of accounts that are credited, and so of the keys. Any account may be debited."""
    is_independent: bool = False
    """Whether a transaction's messages are independent half messages."""

    @property
    def line(self) -> str:
        """The run as one line of words."""
        return (
            f"{self.seconds:f} {self.callers} {self.payees} {json.dumps(self.is_independent)} {','.join(self.topics)}"
        )

    @classmethod
    def parse(cls, line: str) -> Run:
        """Return the run of a line."""
        seconds, callers, payees, is_independent, topics = line.split()
        return cls(tuple(topics.split(",")), float(seconds), int(callers), int(payees), json.loads(is_independent))


@dataclass(frozen=True)
class Job:
    """`source` and `target` are database URLs. Without `url`, the transfers go through an outbox table."""

    source: str
    target: str
    database_pid: int
    shape: Shape
    seconds: float
    warm_up_s: float
    url: str = ""
    topic: str = ""
    metrics_url: str = ""
    go_program: str = ""
    """The path of benchmarks/library/load, if that program sends and receives instead of the Python SDK."""

    @property
    def line(self) -> str:
        """The job as one line of JSON."""
        return json.dumps(asdict(self))

    @classmethod
    def read(cls) -> Job:
        """Read a job from the first line of stdin."""
        fields = json.loads(sys.stdin.readline())
        return cls(**{**fields, "shape": Shape(**fields["shape"])})
