"""The requests and replies between a mirror's target and source, its status, and its credentials."""

from collections.abc import Awaitable, Callable
from typing import Protocol

import msgspec
from msgspec import Struct

from tallymq.proto.broker_logic.filters import Filter
from tallymq.proto.broker_logic.layout import first_count
from tallymq.proto.broker_logic.topics import RETENTION_MS_DEFAULT
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.identity.secrets import Secrets
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.mirror import Checkpoint, Copy, Finished, Mirror

GROUPS_MAX = 32
PAGE_BYTES_MAX = 1 << 20


class SourceTopic(Struct, frozen=True):
    """A topic of the cluster `site`. `key_queues` is a key-ordered topic's original queue count, otherwise 0."""

    site: str
    queue_count: int
    key_queues: int
    priority: bool
    retention_ms: int
    retention_bytes: int
    is_retention_explicit: bool = False

    @classmethod
    def of(cls, site: str, topic: TopicInfo) -> SourceTopic:
        """Describe a topic of this cluster."""
        layout = len(topic.queue_shards), first_count(topic) if topic.ordered_by_key else 0, topic.options.priority
        return cls(site, *layout, topic.retention_ms, topic.retention_bytes, topic.options.is_retention_explicit)

    @property
    def chosen_retention_ms(self) -> int:
        """Its retention, or 0 if that is the default."""
        return self.retention_ms if self.is_retention_explicit or self.retention_ms != RETENTION_MS_DEFAULT else 0

    @property
    def stream_count(self) -> int:
        """The number of its streams."""
        return self.key_queues or self.queue_count

    def check_target(self, topic: TopicInfo) -> None:
        """Raise Refused unless the local topic maps keys and priorities to streams as the source does."""
        here, there = SourceTopic.of("", topic)._kind(), self._kind()
        if here != there:
            raise Refused(Error.MIRROR_TOPIC_DIFFERS, f"{topic.name} is {there} at {self.site}, but {here} here")

    def _kind(self) -> str:
        if self.key_queues:
            return f"ordered by key and created with {self.key_queues} queues"
        return "a priority topic" if self.priority else "unordered"


class Read(Struct, frozen=True):
    """A request for a stream's messages after `checkpoints`, and for the positions of `groups`."""

    topic: str
    queue: int
    checkpoints: tuple[Checkpoint, ...]
    groups: tuple[str, ...]
    record_bytes_max: int
    wait_ms: int


class CopiedBatch(Struct, frozen=True):
    """An encoded RecordBatch with its origin and its checksum."""

    copy: Copy
    records: bytes
    crc32c: int


class GroupFilter(Struct, frozen=True):
    """The filter that a group's consumers inherit at the source, and when it was set or removed there."""

    group: str
    tags: str
    where: str
    time_ms: int


class Page(Struct, frozen=True):
    """The reply to a `Read`. The lag is the count and the age of the messages that remain after `checkpoints`."""

    topic: SourceTopic
    checkpoints: tuple[Checkpoint, ...]
    batches: tuple[CopiedBatch, ...] = ()
    finished: tuple[Finished, ...] = ()
    missed: int = 0
    lag_messages: int = 0
    lag_ms: int = 0
    purged_until_time_ms: int = 0
    filters: tuple[GroupFilter, ...] = ()


class Progress(Struct, frozen=True):
    """The progress of one stream, or the total for a topic. `error` is why the last attempt failed, or ""."""

    topic: str
    copied: int = 0
    missed: int = 0
    lag_messages: int = 0
    lag_ms: int = 0
    error: str = ""

    def __add__(self, other: Progress) -> Progress:
        counts = self.copied + other.copied, self.missed + other.missed, self.lag_messages + other.lag_messages
        return Progress(self.topic, *counts, max(self.lag_ms, other.lag_ms), self.error or other.error)


class Login(Struct, frozen=True):
    """The secrets with which a mirror authenticates at its source."""

    credential: str = ""
    tls_key: str = ""

    def __repr__(self) -> str:
        return "Login(...)"

    def seal(self, secrets: Secrets, name: str) -> bytes:
        """Return the `sealed_secrets` of the mirror `name`. Raises Refused."""
        return b"" if self == Login() else secrets.seal(f"mirror {name}", msgspec.json.encode(self).decode())

    @classmethod
    def unseal(cls, secrets: Secrets, mirror: Mirror) -> Login:
        """Decrypt a mirror's secrets. Raises Refused."""
        if not mirror.sealed_secrets:
            return cls()
        plain = secrets.unseal(f"mirror {mirror.name}", mirror.sealed_secrets)
        if plain is None:
            raise Refused(Error.MIRROR_SOURCE_FAILED, "this node's `secrets_key` does not decrypt the mirror's secrets")
        return msgspec.json.decode(plain, type=cls)


class Link(Protocol):
    """A connection to a mirror's source. Its calls raise Refused MIRROR_SOURCE_FAILED."""

    async def describe(self, topic: str, groups: tuple[str, ...]) -> SourceTopic:
        """Describe a topic. The source checks that the mirror may read it and the positions of these groups."""

    async def read(self, request: Read) -> Page:
        """Return the next page of a stream."""

    async def close(self) -> None:
        """Disconnect."""


Connect = Callable[[Mirror, Login], Link]
CopyFilter = Callable[[str, str, Filter, int], Awaitable[None]]
