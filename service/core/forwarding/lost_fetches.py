"""Recovers the messages of a forwarded fetch whose leader may have leased them without returning them."""

import asyncio
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from random import Random

import structlog
from msgspec.structs import replace

from tallymq.proto.broker_logic.model import ConsumerOptions, Delivered
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.consume.sink import Sink
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.messaging import Messaging
from tallymq.service.core.operations.calls import Calls
from tallymq.service.core.tasks import Tasks
from tallymq.txn.model.commands import LeasedRange

Release = Callable[[Principal, str, Sequence[LeasedRange]], None]

RECOVERING_S = 30.0
"""How long a failed fetch's shard is asked. Its leader may be behind a cut link, which it takes up to 20 s to leave."""
PAUSE_S = 0.5

log = structlog.get_logger("tallymq.service.core.forwarding")


class LostFetches:
    """Asks the shards' current leaders for the leases that are open under a consumer id.

    A subscription that accepts reports of open leases keeps its own id, and its client releases what it lacks. Any
    other fetch gets an id of its own, so this server can release whatever that fetch did not return.
    """

    def __init__(self, call: Calls, release: Release, tasks: Tasks, random: Random) -> None:
        self._call = call
        self._release = release
        self._tasks = tasks
        self._random = random
        self._sinks: dict[tuple[Principal, str, str, int], Sink] = {}

    def identified(self, options: ConsumerOptions) -> ConsumerOptions:
        """Return the options for one fetch from a leader."""
        return options if options.accepts_open_leases else replace(options, consumer=self._random.getrandbits(63) + 1)

    @contextmanager
    def reporting(
        self, principal: Principal, options: ConsumerOptions, shards: Collection[int], sink: Sink
    ) -> Iterator[list[asyncio.Task[None]]]:
        """Report open leases to a subscription within the block, first those from the consumer's earlier streams.

        Yields the tasks that make those first reports.
        """
        key = principal, options.group, options.topic, options.consumer
        reports = []
        if options.accepts_open_leases:
            self._sinks[key] = sink
            reports = [self._tasks.start(self._recover(principal, options, n, (), ends_stream=True)) for n in shards]
        try:
            yield reports
        finally:
            if self._sinks.get(key) is sink:
                del self._sinks[key]

    def recover_soon(
        self, principal: Principal, options: ConsumerOptions, shards: Collection[int], found: Sequence[Delivered]
    ) -> None:
        """Recover what a fetch with these `identified` options has leased on these shards, apart from `found`."""
        returned = {(each.queue, each.lease) for each in found}
        for shard in shards:
            self._tasks.start(self._recover(principal, options, shard, returned, ends_stream=False))

    async def _recover(
        self,
        principal: Principal,
        options: ConsumerOptions,
        shard: int,
        returned: Collection[tuple[int, int]],
        *,
        ends_stream: bool,
    ) -> None:
        group, topic, consumer = options.group, options.topic, options.consumer
        now_s = asyncio.get_running_loop().time
        # A new stream waits for its first reports, and a late one could end its successor.
        until_s = now_s() + (0 if ends_stream else RECOVERING_S)
        while True:
            try:
                with deadline(None):
                    ranges = await self._call(
                        Messaging.open_leases, principal, group, topic, shard, consumer, ends_stream=ends_stream
                    )
                break
            except Refused as error:
                if error.name not in (Error.NOT_LEADER, Error.OUTCOME_UNKNOWN) or now_s() >= until_s:
                    log.info("undelivered messages wait for their leases to expire", group=group, error=error.name)
                    return
            await asyncio.sleep(PAUSE_S)
        missing = [each for each in ranges if (each.queue, each.lease) not in returned]
        if not options.accepts_open_leases:
            self._release(principal, group, missing)
        elif (sink := self._sinks.get((principal, group, topic, consumer))) is not None:
            sink.report(missing)
