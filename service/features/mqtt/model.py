"""The values that the MQTT front and the core exchange, and what a session stores."""

from typing import Protocol

from msgspec import Struct, field

from tallymq.proto.broker_logic.broadcast import Position
from tallymq.service.core.errors import Refused
from tallymq.service.core.simple.compression import decompressed
from tallymq.service.core.simple.model import StoredMessage

QOS, RETAIN, CLIENT_ID, EXPIRY = "mqtt-qos", "mqtt-retain", "mqtt-client-id", "mqtt-expiry-s"
"""The headers that delivery depends on."""
EXPIRY_S_MAX = (1 << 32) - 1
_QOS_LEVELS = {"0": 0, "1": 1}


class Publication(Struct, frozen=True, array_like=True):
    """An application message. `name` is its MQTT topic name."""

    name: str
    payload: bytes
    headers: dict[str, str]

    @property
    def qos(self) -> int:
        """The highest QoS at which it is delivered. A message from another protocol has no limit."""
        return _QOS_LEVELS.get(self.headers.get(QOS, ""), 2)

    @property
    def expiry_s(self) -> int | None:
        """Its lifetime, or None if it does not expire."""
        text = self.headers.get(EXPIRY, "")
        return min(int(text), EXPIRY_S_MAX) if text.isdecimal() and len(text) <= 20 else None

    @property
    def size(self) -> int:
        """Roughly its bytes."""
        return len(self.name) + len(self.payload) + sum(map(len, (*self.headers, *self.headers.values())))


class Login(Struct, frozen=True):
    """What a client asks for when it connects."""

    client_id: str
    clean_start: bool
    expiry_s: int
    receive_max: int
    will: Publication | None = None
    will_delay_s: int = 0
    has_reason_codes: bool = True
    """Whether it can be told that a message is refused. A client of MQTT 3.1.1 sends such a message again."""


class Options(Struct, frozen=True, array_like=True):
    """A topic filter with its subscription options."""

    filter: str
    qos: int
    no_local: bool = False
    retain_as_published: bool = False
    retain_handling: int = 0
    """When retained messages are sent: 0 always, 1 if the subscription is new, 2 never."""
    identifier: int = 0


class Subscription(Struct, array_like=True, eq=False):
    """A subscription, and where it began on each of its topics."""

    options: Options
    starts: dict[str, Position] = field(default_factory=dict)
    topic_id_next: int = 0
    """A topic with this ID or a higher one is newer than `starts`, so the subscription gets all its messages."""


class Place(Struct, frozen=True, array_like=True):
    """Where a message is stored: in a queue, or as the retained message of the name `retained`."""

    topic: str
    topic_id: int = 0
    queue: int = 0
    offset: int = 0
    retained: str = ""


class Stored(Struct, frozen=True):
    """A message as all its subscribers on one server share it."""

    place: Place
    message: Publication
    time_ms: int
    compressed: StoredMessage | None = None
    """Set if an SDK producer compressed the payload."""

    def plain(self) -> Publication:
        """Return the message, decompressed if possible. Only the compressed form waits in queues."""
        body = None if self.compressed is None else decompressed(self.compressed)
        return self.message if body is None else Publication(self.message.name, body, self.message.headers)


class Delivery(Struct, array_like=True):
    """One session's delivery of a message."""

    place: Place
    qos: int
    retain: bool
    identifiers: list[int]
    packet_id: int = 0
    is_received: bool = False
    """Whether the client has confirmed a QoS 2 message, so that only its packet ID remains to be released."""


class Progress(Struct, array_like=True):
    """The stored part of a persistent session. It and its parts are positional: only append fields with defaults."""

    subscriptions: list[Subscription] = field(default_factory=list)
    positions: dict[str, Position] = field(default_factory=dict)
    """By topic. Every earlier message is acknowledged, in flight, or not for this session."""
    in_flight: list[Delivery] = field(default_factory=list)
    unreleased: dict[int, str] = field(default_factory=dict)
    """The client's open QoS 2 packet IDs, each with its message's request id, or "" once that is stored."""


class Client(Protocol):
    """A connection, as its session sees it."""

    def deliver(self, delivery: Delivery, message: Publication, expiry_s: int | None, *, is_repeat: bool) -> bool:
        """Send a message. Return False if it is too large for the client."""

    def release(self, packet_id: int) -> None:
        """Send PUBREL."""

    async def drain(self) -> None:
        """Wait until the connection can take more."""

    def end(self, reason: Refused) -> None:
        """Begin to close the connection."""
