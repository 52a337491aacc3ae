"""One push consumer, as the front that serves it sees it."""

import asyncio
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from tallymq.proto.broker_logic.model import Delivered
from tallymq.proto.broker_logic.validation import check_range
from tallymq.service.core.consume.member import Member
from tallymq.service.core.consume.sink import Sink
from tallymq.service.core.consume.unsent import STALLED_S
from tallymq.service.core.errors import Error, Refused
from tallymq.txn.consumption.lease import KEY_RECORDS_MAX
from tallymq.txn.model.commands import LeasedRange

CREDIT_RECORDS_MAX = 1_000_000
CREDIT_BYTES_MAX = 1 << 30
SINK_BYTES_MAX = 8 << 20
"""Leasing pauses while this many bytes wait in the sink."""

OnDelivery = Callable[[list[Delivered]], None]


def check_credit(records: int, record_bytes: int, key_run_max: int) -> None:
    """Reject more outstanding credit, or longer runs of a key, than a subscription may have."""
    if key_run_max:
        check_range(key_run_max, 1, KEY_RECORDS_MAX, "key_run_max")
    if records > CREDIT_RECORDS_MAX or record_bytes > CREDIT_BYTES_MAX:
        raise Refused(Error.CREDIT_TOO_LARGE, f"{records} records, {record_bytes} bytes")


def stalled_error() -> Refused:
    """Return the error that ends the subscription of a client that has stopped reading."""
    return Refused(Error.OVERLOADED, f"this consumer has read nothing for {STALLED_S:g} s")


class Subscription:
    """Leases messages into a sink as far as the consumer's credit and the sink's backlog allow."""

    def __init__(self, make_member: Callable[[OnDelivery], Member], topic_id: int, sink: Sink) -> None:
        self.member = make_member(self._put)
        self.topic_id = topic_id
        self.ended: asyncio.Future[Refused] = asyncio.get_running_loop().create_future()
        """Set when the core ends the subscription. The front then closes the stream with this error."""
        self._sink = sink
        self._sink_bytes = 0
        self._is_stopped = False

    def add_credit(self, records: int, record_bytes: int, key_run_max: int = 0) -> None:
        """Allow more deliveries, and change the option `key_run_max` unless it is 0. Raises Refused."""
        check_credit(self.member.credit_records + records, self.member.credit_bytes + record_bytes, key_run_max)
        if key_run_max:
            self.member.options = replace(self.member.options, key_run_max=key_run_max)
        self.member.add_credit(records, record_bytes)

    def sent(self, delivered: Delivered) -> None:
        """Note that the connection has taken a delivery from the sink."""
        self._sink_bytes -= len(delivered.records)
        self.member.taken(len(delivered.records))
        if self.member.is_paused and not self._is_stopped and self._sink_bytes < SINK_BYTES_MAX:
            self.member.is_paused = False
            self.member.wake()

    def answered(self, ranges: Sequence[LeasedRange], held: Sequence[bool]) -> None:
        """Adapt the consumer's window to the result of an acknowledge, negative-acknowledge or release."""
        self.member.answered(ranges, held)

    def report(self, ranges: Sequence[LeasedRange]) -> None:
        """Tell the consumer of leases that are open in its name."""
        self._sink.report(ranges)

    def stop(self) -> None:
        """Lease nothing more. Leases in flight still reach the sink."""
        self._is_stopped = self.member.is_paused = True

    async def settled(self) -> None:
        """After `stop`, return once the last lease has reached the sink."""
        await self.member.until_settled()

    def end(self, refused: Refused) -> None:
        """Ask the front to close the stream with an error."""
        if not self.ended.done():
            self.ended.set_result(refused)

    def end_if_stalled(self) -> None:
        """End the subscription if its client has stopped reading."""
        blocked_s = self._sink.blocked_s()
        if blocked_s is not None and blocked_s >= STALLED_S:
            self.end(stalled_error())

    def _put(self, deliveries: list[Delivered]) -> None:
        self._sink_bytes += sum([len(each.records) for each in deliveries])
        if self._sink_bytes >= SINK_BYTES_MAX:
            self.member.is_paused = True
        self._sink.put(deliveries)
