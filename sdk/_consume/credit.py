"""Flow control of a consumer: how many messages it asks each node for."""

import asyncio
import math
import sys
from collections.abc import Callable

from tallymq._consume.spec import ConsumerSpec
from tallymq._transport.channel import OpenStream
from tallymq.proto import messaging_pb2

CREDIT_BYTES = 16 * 1024 * 1024
BUFFER_S = 0.2
"""By default a consumer buffers what its handlers get through in this time."""
NODE_RECORDS_MIN = 128
ORDERED_NODE_RECORDS_MIN = 32
"""Lower than NODE_RECORDS_MIN, because nothing else limits the messages that wait behind their key."""
RECORDS_PER_WORKER = 4
KEY_RECORDS_MAX = 16
"""The shortest run that a consumer with `ordered="key"` asks for. Longer ones need an inbox."""
RUN_S = 0.25
"""A run has as many messages of one key as a worker gets through in this time."""
RUN_RECORDS_MAX = 128
GRANTS_MAX = 16_384
"""A stream is replaced after this many grants, some 200 KiB. A proxy that limits the sum of a stream's requests would
otherwise cut it, and the deliveries in flight would wait for their leases to expire."""
SMOOTHING = 0.2
"""Weight of the newest handler call in the moving average."""


class Prefetch:
    """Decides how many messages a consumer holds: `prefetch=`, or enough to keep its handlers busy."""

    def __init__(self, spec: ConsumerSpec) -> None:
        self._spec = spec
        self._message_s: float | None = None
        self._target_max = sys.maxsize
        self.in_handlers = spec.concurrency * max(spec.batch, 1)
        """How many messages the handlers can work on at once."""
        per_worker = KEY_RECORDS_MAX if spec.ordered == "key" else RECORDS_PER_WORKER
        least = ORDERED_NODE_RECORDS_MIN if spec.ordered else NODE_RECORDS_MIN
        self._node_base = spec.prefetch or max(least, per_worker * spec.concurrency, 2 * self.in_handlers)
        self.node_max = self._node_base
        """The most messages held from one node, including messages that wait behind their key."""
        self.target = spec.prefetch or self.in_handlers
        """How many messages to hold from all nodes, not counting those that wait behind their key."""
        self.run_max = 0
        """How many messages of one key to lease at once; 0 until a message of a key-ordered topic was handled."""
        self._record_bytes = 0.0
        """The moving average of the sizes given to `observe_size`."""
        self._keys_per_call = 1.0
        """The moving average of how many runs a worker advances at once: more than one under group commit."""
        self._run_limit = RUN_RECORDS_MAX

    def shorten_runs(self) -> None:
        """Record that a failure has cut a run short. If most messages fail, long runs would only come again."""
        self._run_limit //= 2

    def lengthen_runs(self) -> None:
        """Record that a message has succeeded."""
        self._run_limit = min(self._run_limit + 1, RUN_RECORDS_MAX)

    def observe_size(self, size: int) -> None:
        """Record the size of a message that could be part of a run."""
        previous = self._record_bytes or size
        self._record_bytes = previous + SMOOTHING * (size - previous)

    def observe(self, message_s: float, count: int = 1) -> None:
        """Record how long a handler took per message, in a call with `count` messages."""
        previous = message_s if self._message_s is None else self._message_s
        self._message_s = previous + SMOOTHING * (message_s - previous)
        if self._spec.prefetch is None:
            buffered = int(self._spec.concurrency * BUFFER_S / max(self._message_s, 1e-6))
            self.target = min(self.in_handlers + buffered, self._target_max)
        if self._record_bytes:
            if not self._spec.ordered:
                self._keys_per_call += SMOOTHING * (count - self._keys_per_call)
            self._size_runs(self._message_s)

    def _size_runs(self, message_s: float) -> None:
        """Choose the length of runs, so that the credit has room for one with each worker."""
        spec = self._spec
        shortest = KEY_RECORDS_MAX if spec.ordered == "key" else 1
        room = min(CREDIT_BYTES / 2 / self._record_bytes, spec.prefetch or math.inf)
        fitting = min(self._run_limit, RUN_S / max(message_s, 1e-6), room / spec.concurrency)
        # A group commit takes one message of each key, so a few long runs would leave its transactions nearly empty.
        self.run_max = max(shortest, int(fitting / self._keys_per_call))
        if spec.prefetch is None:
            self.node_max = self._node_base + spec.concurrency * max(0, int(fitting) - shortest)

    def limit(self, count: int | None) -> None:
        """Ask for no more than `count` messages from now on."""
        if count is not None:
            self._target_max = count
            self.target = min(self.target, count)

    @property
    def step(self) -> int:
        """The smallest grant while there is work: half the buffer, so that grants are few and arrive in time."""
        return max(1, (min(self.target, self.node_max) - self.in_handlers) // 2)


class Credit:
    """A consumer's credit at one node: how many messages and bytes the node may still deliver.

    Messages that the consumer holds count against the credit, also after a reconnection.

    `wanted` returns how many more messages the consumer would take from all nodes together.
    """

    def __init__(self, prefetch: Prefetch, wanted: Callable[[], int]) -> None:
        self._prefetch = prefetch
        self._wanted = wanted
        self._held_records = self._held_bytes = 0
        self._unused_records = self._unused_bytes = 0
        self._run_max = 0
        """The length of runs that the node was last told."""
        self._stopping = False
        self._due = asyncio.Event()

    @property
    def is_due(self) -> bool:
        """Whether a grant waits to be sent."""
        return self._due.is_set()

    @property
    def has_unused(self) -> bool:
        """Whether the node may deliver another message without a further grant. Thread-safe."""
        return not self._stopping and self._unused_records > 0 and self._unused_bytes >= CREDIT_BYTES // 2

    @property
    def is_crowded(self) -> bool:
        """Whether the held messages may keep the node from getting another grant."""
        return self._held_records >= self._prefetch.node_max or self._held_bytes > CREDIT_BYTES // 2

    def reset(self) -> None:
        """Begin a new stream, which has no credit yet."""
        self._unused_records = self._unused_bytes = 0
        self._stopping = False
        self._due.set()

    def received(self, size: int) -> None:
        """Count a delivered message."""
        self.hold(size)
        self._unused_records -= 1
        self._unused_bytes -= size

    def hold(self, size: int) -> None:
        """Count a message as held."""
        self._held_records += 1
        self._held_bytes += size

    def returned(self, size: int) -> None:
        """Count a message that is no longer held."""
        self._held_records -= 1
        self._held_bytes -= size

    def update(self, wanted: int) -> None:
        """Schedule a grant if one is worth sending, given the current result of `wanted`."""
        records, size = self._available(wanted)
        workers_idle = self._prefetch.target - wanted < self._prefetch.in_handlers
        step = 1 if workers_idle and self._unused_records <= 0 else self._prefetch.step
        is_run_outdated = not self._run_max / 2 <= self._prefetch.run_max <= self._run_max * 2
        if records >= step or size >= CREDIT_BYTES // 2 or is_run_outdated:
            self._due.set()

    def stop(self) -> None:
        """Make `grant` return."""
        self._stopping = True
        self._due.set()

    async def grant(self, stream: OpenStream[messaging_pb2.SubscribeReply]) -> None:
        """Send grants until stopped, or until the stream has carried GRANTS_MAX."""
        for _ in range(GRANTS_MAX):
            await self._due.wait()
            if self._stopping:
                return
            records, size = self._available(self._wanted())
            self._unused_records += records
            self._unused_bytes += size
            self._due.clear()
            self._run_max = self._prefetch.run_max
            credit = messaging_pb2.Credit(records=records, record_bytes=size, key_run_max=self._run_max)
            await stream.write(messaging_pb2.SubscribeRequest(credit=credit))

    def _available(self, wanted: int) -> tuple[int, int]:
        records = min(self._prefetch.node_max - self._held_records, wanted) - self._unused_records
        return max(0, records), max(0, CREDIT_BYTES - self._held_bytes - self._unused_bytes)
