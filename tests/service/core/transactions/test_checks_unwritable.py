"""While a full disk or overload prevents writes, checks are neither lost nor repeated without a pause."""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial

from tallymq.proto import messaging_pb2
from tallymq.raftlog.errors import Overloaded
from tallymq.service.server.node import now_ms
from tallymq.txn.model.commands import Command, Decide, RecordChecks
from tallymq.txn.model.outcomes import Result
from tests.support.service.checks import (
    COMMITTED,
    PROMISED_MS,
    Producer,
    half_a_minute_passes,
    id_of,
    moved,
    prepare,
    recorded,
    wait_for_state,
)
from tests.support.service.running import Running
from tests.support.service.streams import turns
from tests.support.waiting import until

MOMENT_MS = 2_000
"""Longer than the pause after a rejection, and shorter than the backoff of any stored check."""


class Overload:
    """While it lasts, no check or answer is stored. The shards' clock moves only through `later`."""

    def __init__(self, node: Running) -> None:
        self.lasts = False
        self.refused: list[Command] = []
        self._node = node
        self._clock_ms = now_ms()
        self.later(0)
        for shard in node.host.shards.values():
            shard.propose = partial(self._propose, shard.propose)

    def later(self, after_ms: int = MOMENT_MS) -> None:
        self._clock_ms += after_ms
        self._node.host.now_ms = lambda: self._clock_ms

    async def refuses(self, kind: type[Command], count: int = 1) -> None:
        """Wait until `count` commands of this kind have been rejected."""
        await until(lambda: sum(isinstance(command, kind) for command in self.refused) >= count)

    def _propose(
        self, propose: Callable[..., asyncio.Future[Result]], command: Command, bodies: Sequence[bytes] = ()
    ) -> asyncio.Future[Result]:
        if self.lasts and isinstance(command, RecordChecks | Decide):
            self.refused.append(command)
            raise Overloaded("full")
        return propose(command, bodies)


async def answer_in_vain(overload: Overload, producer: Producer, check: messaging_pb2.Check | None = None) -> None:
    """Check the producer and let it answer while neither can be stored, then end the overload."""
    await producer.answer(check or await producer.check(), commit=b"\x01")
    await overload.refuses(Decide)
    overload.lasts = False
    overload.later()


async def test_checks_sent_while_writes_were_rejected_are_repeated(instant_eager: Running) -> None:
    node, overload = instant_eager, Overload(instant_eager)
    await node.create_topic(queue_count=1)
    producer = await Producer(node).start()
    await prepare(node, "a")
    overload.lasts = True
    overload.later()
    await answer_in_vain(overload, producer)
    await producer.answer(await producer.check(), commit=b"\x01")
    await wait_for_state(node, id_of(0), COMMITTED)


async def test_a_producer_that_returns_while_writes_are_rejected_is_asked_once_they_resume(
    instant_eager: Running,
) -> None:
    node, overload = instant_eager, Overload(instant_eager)
    await node.create_topic(queue_count=1)
    await prepare(node, "a")
    overload.later()
    # No producer was available, so the next scheduled check is seconds away.
    await moved(node, at_least=1)
    overload.lasts = True
    producer = await Producer(node).start()
    await answer_in_vain(overload, producer)
    await producer.answer(await producer.check(), commit=b"\x01")
    await wait_for_state(node, id_of(0), COMMITTED)


async def test_an_answer_that_could_not_be_stored_is_requested_again_at_once(instant_eager: Running) -> None:
    node, overload = instant_eager, Overload(instant_eager)
    await node.create_topic(queue_count=1)
    producer = await Producer(node).start()
    await prepare(node, "a")
    overload.later()
    check = await producer.check()
    # The check was recorded, so the next scheduled one is seconds away.
    await moved(node, at_least=1)
    overload.lasts = True
    await answer_in_vain(overload, producer, check)
    await producer.answer(await producer.check(), commit=b"\x01")
    await wait_for_state(node, id_of(0), COMMITTED)


async def test_an_answer_that_leaves_it_in_doubt_is_noted_though_it_cannot_be_stored_at_first(
    instant_eager: Running,
) -> None:
    node, overload = instant_eager, Overload(instant_eager)
    await node.create_topic(queue_count=1)
    producer = await Producer(node).start()
    await prepare(node, "a")
    overload.later()
    check = await producer.check()
    await moved(node, at_least=1)
    overload.lasts = True
    await producer.answer(check)
    await overload.refuses(RecordChecks)
    overload.lasts = False
    await until(lambda: [check for command in recorded(node) for check in command.checks if check.answered])


async def test_a_busy_producer_is_not_asked_without_pause_while_nothing_can_be_stored(instant_eager: Running) -> None:
    node, overload = instant_eager, Overload(instant_eager)
    await node.create_topic(queue_count=1)
    producer = await Producer(node).start()
    for sequence in range(1, 4):
        await prepare(node, "a", sequence=sequence)
    overload.lasts = True
    overload.later()
    for check in [await producer.check(), await producer.check()]:
        await producer.answer(check, commit=b"\x01")
    await overload.refuses(Decide, 2)
    await turns()
    assert int(node.node._metrics.checks_sent._value.get()) == 2
    overload.lasts = False
    overload.later()
    for _ in range(3):
        await producer.answer(await producer.check(), commit=b"\x01")
    for sequence in range(1, 4):
        await wait_for_state(node, id_of(0, sequence=sequence), COMMITTED)


async def test_a_check_that_was_sent_but_not_stored_is_repeated_if_unanswered(instant_eager: Running) -> None:
    node, overload = instant_eager, Overload(instant_eager)
    await node.create_topic(queue_count=1)
    half = await prepare(node, "a")
    overload.later()
    await moved(node, at_least=1)
    overload.lasts = True
    producer = await Producer(node).start()
    await producer.check()
    await overload.refuses(RecordChecks)
    overload.lasts = False
    overload.later()
    # Another pass finds the check open and leaves it alone.
    await until(lambda: not any(shard._rescans for shard in node.node.parts.data.checks.shards.values()))
    assert len(recorded(node)) == 1
    half_a_minute_passes(node)
    await moved(node, at_least=2)
    overload.later(PROMISED_MS)
    node.node.parts.data.checks.due(half.shard, ("bank-a", ""), 1)
    await producer.answer(await producer.check(), commit=b"\x01")
    await wait_for_state(node, id_of(0), COMMITTED)
