"""The client history format shared by simulated and real runs: one JSON event per line.

Times are microseconds on a monotonic clock common to all clients of a run. A call without a response is written as
UNKNOWN when the run ends. IDs and digests are arbitrary text: an ID permanently identifies one message, and a digest
identifies its bytes. `checker.py` describes the anomalies that are detected from these events.
"""

from collections.abc import Iterable, Iterator
from enum import Enum
from pathlib import Path
from zlib import crc32

import msgspec


class Outcome(Enum):
    """How a call ended, as its caller knows it."""

    OK = "ok"
    UNKNOWN = "unknown"
    REFUSED = "refused"
    """The call definitely had no effect."""


class Decision(Enum):
    """The outcome of a transaction."""

    COMMITTED = "committed"
    ROLLED_BACK = "rolled back"


class Event(msgspec.Struct, frozen=True, tag_field="event", omit_defaults=True):
    """Something a client did (from `began_us` to `ended_us`) or saw (then the two may be equal)."""

    client: str
    began_us: int
    ended_us: int


class Message(msgspec.Struct, frozen=True, array_like=True):
    """A message sent to a queue. With `is_delayed`, it becomes visible later than it is stored or committed."""

    id: str
    digest: str
    topic: str
    queue: int
    is_delayed: bool = False


class Record(msgspec.Struct, frozen=True, array_like=True):
    """A message observed at an offset of a queue. `attempt` is 0 if it was browsed rather than delivered."""

    offset: int
    id: str
    digest: str
    attempt: int = 0


class Publish(Event, frozen=True, tag="publish"):
    """A non-transactional publish. `offsets` has one offset per message if the service returned them."""

    outcome: Outcome
    messages: tuple[Message, ...]
    offsets: tuple[int, ...] = ()


class Prepare(Event, frozen=True, tag="prepare"):
    """The half messages of one transaction. `producer_group` receives its checks."""

    outcome: Outcome
    transaction: str
    producer_group: str
    messages: tuple[Message, ...]


class Decide(Event, frozen=True, tag="decide"):
    """A commit or rollback request. OK means that the outcome is `wanted`; `found` is a conflicting earlier outcome.

    `part` lists the IDs of the decided messages if the call covered only part of the transaction.
    """

    outcome: Outcome
    transaction: str
    wanted: Decision
    found: Decision | None = None
    part: tuple[str, ...] = ()


class Check(Event, frozen=True, tag="check"):
    """A producer received a transaction check."""

    transaction: str


class Deliver(Event, frozen=True, tag="deliver"):
    """A batch delivered from one queue. `lease` is the lease token, or 0 if the client does not see one."""

    group: str
    topic: str
    queue: int
    records: tuple[Record, ...]
    lease: int = 0


class Acknowledge(Event, frozen=True, tag="acknowledge"):
    """A consumer acknowledged these offsets."""

    outcome: Outcome
    group: str
    topic: str
    queue: int
    offsets: tuple[int, ...]
    lease: int = 0


class Reset(Event, frozen=True, tag="reset"):
    """A group was reset on a queue, once, within this period. `offset` is None if the caller never saw the plan."""

    group: str
    topic: str
    queue: int
    offset: int | None


class Stand(Event, frozen=True, tag="stand"):
    """A group's observed position on a queue: `floor_offset` is the ack watermark, `next_offset` is leased next."""

    group: str
    topic: str
    queue: int
    floor_offset: int
    next_offset: int


class Log(Event, frozen=True, tag="log"):
    """A queue's final contents, from `first_offset` to `next_offset`, read after all activity stopped."""

    topic: str
    queue: int
    first_offset: int
    next_offset: int
    records: tuple[Record, ...]


class Drained(Event, frozen=True, tag="drained"):
    """By the end of the run, a group had received and acknowledged everything on a queue."""

    group: str
    topic: str
    queue: int


TAGS = ("a", "b", "c")


def tag_of(message_id: str) -> str:
    """Return the tag of a message in a workload with filters."""
    return TAGS[crc32(message_id.encode()) % len(TAGS)]


class SetFilter(Event, frozen=True, tag="set-filter"):
    """A group was told to take only these tags. OK means that every shard had the filter by the end.

    A call may be recorded twice with the same start: as UNKNOWN when it begins, and then as OK.
    """

    outcome: Outcome
    group: str
    topic: str
    tags: tuple[str, ...]


class Selected(Event, frozen=True, tag="selected"):
    """A batch delivered to a group that has filters, so its offsets may have gaps."""

    group: str
    topic: str
    queue: int
    records: tuple[Record, ...]


class Calm(Event, frozen=True, tag="calm"):
    """A period in which the cluster was available and a producer of the group could answer checks.

    During it, each in-doubt transaction must be checked at least every `check_gap_us_max`.
    """

    producer_group: str
    check_gap_us_max: int


class Blocked(Event, frozen=True, tag="blocked"):
    """A period in which a node may have held streams that no longer reached their consumers.

    When such a stream ends, the node releases what it could not send, and those messages get a first attempt again.
    """


class TopicCall(Enum):
    """An admin operation on a topic."""

    CREATE = "create"
    DELETE = "delete"
    GET = "get"


class Topic(Event, frozen=True, tag="topic"):
    """A topic was created, deleted or read. `queues` is the requested or observed queue count.

    A REFUSED call can also be informative. `absent`: the topic does not exist. `differs`: it exists with another queue
    count. `deleting`: it exists and is being deleted.
    """

    outcome: Outcome
    call: TopicCall
    name: str
    queues: int = 0
    absent: bool = False
    differs: bool = False
    deleting: bool = False


History = (
    Publish
    | Prepare
    | Decide
    | Check
    | Deliver
    | Acknowledge
    | Reset
    | Stand
    | Log
    | Drained
    | SetFilter
    | Selected
    | Calm
    | Blocked
    | Topic
)

_encoder = msgspec.json.Encoder()
_decoder = msgspec.json.Decoder(History)


def encode(event: History) -> bytes:
    """Encode an event as one line, without the newline."""
    return _encoder.encode(event)


def write(path: Path, events: Iterable[History]) -> None:
    """Write a history as a file of lines."""
    with path.open("wb") as file:
        for event in events:
            file.write(_encoder.encode(event) + b"\n")


def read(path: Path) -> Iterator[History]:
    """Read a history, skipping a last line that was torn when its writer was killed."""
    with path.open("rb") as file:
        for line in file:
            if line.endswith(b"\n"):
                yield _decoder.decode(line)
