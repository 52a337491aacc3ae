"""A subscription to all shards of a topic, fed by one fetch after another as the consumer's credit allows."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from tallymq.proto.broker_logic.model import Delivered
from tallymq.proto.broker_logic.validation import FETCH_BYTES_MAX, RECORDS_DEFAULT
from tallymq.service.core.consume.sink import Sink
from tallymq.service.core.consume.subscription import SINK_BYTES_MAX, check_credit, stalled_error
from tallymq.service.core.consume.unsent import STALLED_S
from tallymq.service.core.errors import Error, Refused, from_exception
from tallymq.service.core.forwarding.cut_off import CutOff
from tallymq.service.core.forwarding.poller import RETRY_S, part
from tallymq.txn.model.commands import LeasedRange

Fetch = Callable[[int, int], Awaitable[list[Delivered]]]
"""Long-polls for at most this many records and bytes."""


class ForwardedSubscription:
    """Offers a front the same methods as `consume.subscription.Subscription`."""

    def __init__(self, fetch: Fetch, delivery_records_max: int, sink: Sink) -> None:
        self.ended: asyncio.Future[Refused] = asyncio.get_running_loop().create_future()
        self.is_fetching = False
        self.key_run_max = 0
        self._fetch = fetch
        self._delivery_records_max = delivery_records_max or RECORDS_DEFAULT
        self._sink = sink
        self._sink_bytes = 0
        self._credit_records = 0
        self._credit_bytes = 0
        self._changed = asyncio.Event()
        self._task = asyncio.get_running_loop().create_task(self._run())

    def add_credit(self, records: int, record_bytes: int, key_run_max: int = 0) -> None:
        """Allow more deliveries, and change `key_run_max` for later fetches unless it is 0. Raises Refused."""
        check_credit(self._credit_records + records, self._credit_bytes + record_bytes, key_run_max)
        self.key_run_max = key_run_max or self.key_run_max
        self._credit_records += records
        self._credit_bytes += record_bytes
        self._changed.set()

    def sent(self, delivered: Delivered) -> None:
        """Note that the connection has taken a delivery from the sink."""
        self._sink_bytes -= len(delivered.records)
        self._changed.set()

    def answered(self, ranges: Sequence[LeasedRange], held: Sequence[bool]) -> None:
        """Do nothing: credit alone limits this subscription."""

    def stop(self) -> None:
        """Lease nothing more. What is being leased is released."""
        self._task.cancel()

    async def settled(self) -> None:
        """After `stop`, return once nothing more can reach the sink."""
        await asyncio.wait({self._task})

    def end(self, refused: Refused) -> None:
        """Ask the front to close the stream with an error."""
        if not self.ended.done():
            self.ended.set_result(refused)

    async def _run(self) -> None:
        while not self.ended.done():
            try:
                self.is_fetching = False
                await self._until_credit()
                self.is_fetching = True
                found = await self._fetch(
                    min(self._credit_records, RECORDS_DEFAULT), min(self._credit_bytes, FETCH_BYTES_MAX)
                )
            except Exception as error:  # noqa: BLE001 - every failure is reported to the client as an error code
                refused = from_exception(error)
                if refused.name == Error.TOPIC_DELETING:
                    self.end(Refused(Error.UNKNOWN_TOPIC, refused.detail))
                elif isinstance(refused, CutOff) or refused.name == Error.OVERLOADED or not refused.row.retryable:
                    self.end(refused)
                await asyncio.sleep(RETRY_S)
            else:
                self._put(found)

    async def _until_credit(self) -> None:
        while self._credit_records <= 0 or self._credit_bytes <= 0 or self._sink_bytes >= SINK_BYTES_MAX:
            if (self._sink.blocked_s() or 0) >= STALLED_S:
                raise stalled_error()
            self._changed.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(STALLED_S):
                    await self._changed.wait()

    def _put(self, found: list[Delivered]) -> None:
        size, step = sum([len(each.records) for each in found]), self._delivery_records_max
        self._credit_records -= sum([each.count for each in found])
        self._credit_bytes -= size
        self._sink_bytes += size
        self._sink.put(
            [part(each, start, min(step, each.count - start)) for each in found for start in range(0, each.count, step)]
        )
