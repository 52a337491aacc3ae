"""What a consumer was registered with, and what follows from those options."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Literal, Protocol
from weakref import WeakSet

from tallymq._base.callables import is_async
from tallymq._consume.handler_names import Identify
from tallymq._consume.interceptor import Interceptor
from tallymq._consume.pool_queue import PoolQueue
from tallymq._consume.signature import Signature
from tallymq._db.sources import Source, without_sessions
from tallymq._inbox.inbox import Sender
from tallymq._inbox.keepalive import Keepalive
from tallymq.exceptions import ConfigurationError
from tallymq.types import Retry

Handler = Callable[..., object]
Ordered = Literal["key"] | None
Outcome = Literal["applied", "duplicate", "failed", "rejected"]


class Peer(Protocol):
    """A worker, as the other consumers of its database see it when they lack a connection."""

    is_in_handler: bool

    @property
    def keeps_connection(self) -> bool: ...

    async def spare_connection(self, on_spared: Callable[[], None]) -> None: ...


@dataclass(frozen=True, slots=True)
class ConsumerSpec:
    """The options of one @consumer."""

    topic: str
    group: str
    handler: Handler
    retry: Retry | None
    concurrency: int
    ordered: Ordered
    lease_ms: int
    from_start: bool
    source: Source | None
    batch: int = 0
    """The most messages per transaction; 0 passes single messages."""
    group_commit: bool = False
    """Whether the handler is called for each message of a batch, and not once with the list."""
    bisects: bool = False
    """Whether a failed batch is halved until its bad messages are alone. Otherwise all its messages run alone."""
    takes_unordered_topic: bool = False
    """Whether `ordered` only groups a key's messages into batches, so that the topic need not have key order."""
    prefetch: int | None = None
    timeout_s: float | None = None
    """How long one call of the handler may take."""
    abandon_after_s: float | None = None
    """How long an async handler may go on after its cancellation; None for no limit."""
    async_inbox: bool = False
    """Whether the handler decorates an async function and has an async inbox, which needs the event loop."""
    async_client: bool = False
    signature: Signature = field(default_factory=Signature)
    start_at_ms: int = 0
    """Where a new group starts unless `from_start` is set; 0 for the end."""
    tags: str = ""
    where: str = ""
    broadcast: bool = False
    """Whether this is a broadcast consumer. If so, `group` is empty."""
    has_default_group: bool = False
    """Whether `group` comes from the client's `service`."""
    identify: Identify | None = None
    """Tells the cluster which handler this is. Without it, the consumer is compared with no other."""
    sender: Sender | None = None
    """Sends what the handler publishes on its `db`. It is set when the consumer starts."""
    interceptor: Interceptor | None = None
    keepalive: Keepalive | None = None
    pool_queue: PoolQueue | None = None
    peers: WeakSet[Peer] = field(default_factory=WeakSet, compare=False)
    """The workers of all the client's consumers that have the same `source`."""
    on_outcome: Callable[[Outcome, int], None] | None = None
    """Called on the loop with an outcome and a number of messages, once their transaction has ended."""

    def inbox_engine(self) -> Source | None:
        """Return the source for the client's own queries of the inbox, or None."""
        try:
            return self.source and without_sessions(self.source)
        except ConfigurationError:
            # Sessions that span several databases have no single engine to query.
            return None

    def starting_by(self, time_ms: int) -> ConsumerSpec:
        """Return these options with a start at this time, or at their own time if that is earlier."""
        return replace(self, start_at_ms=min(self.start_at_ms or time_ms, time_ms))

    @property
    def takes_lists(self) -> bool:
        """Whether the handler gets a list of messages."""
        return self.batch > 0 and not self.group_commit

    @property
    def takes_runs(self) -> bool:
        """Whether the consumer leases several messages of a key at once on a key-ordered topic.

        A batch handler may rely on one message for each key, and a handler without an inbox on how little a crash
        repeats. So those must ask for it.
        """
        return self.ordered == "key" or (self.source is not None and not self.takes_lists)

    @property
    def is_async(self) -> bool:
        """Whether the handler is called on the event loop, and not in a thread."""
        return self.async_inbox or is_async(self.handler)

    @property
    def abandon_at_s(self) -> float | None:
        """The age at which the worker leaves a call behind; None if it never does."""
        if self.timeout_s is None or not self.is_async:
            return self.timeout_s
        return None if self.abandon_after_s is None else self.timeout_s + self.abandon_after_s
