"""Calls over a link: batching, typed values, errors, cancellation, congestion and loss."""

import asyncio
from random import Random

import pytest

from tallymq.proto.refusals import Error
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding import rpc as module
from tallymq.service.core.forwarding.codec import Signature
from tallymq.service.core.forwarding.rpc import Rpc, Unreachable
from tallymq.txn.model.commands import Decision
from tests.support.service.running import SECONDS


async def echo(decision: Decision, *, padding: bytes = b"") -> tuple[Decision, bytes]:
    return decision, padding


ECHO = Signature(echo)
DECISION = Decision(1, 2, (1 << 64) - 1, 4, commit=1 << 16_383 | 5, roll_back=2)


class Link:
    """Two ends, `a` and `b`. `b` serves `echo` once `gate` is set."""

    def __init__(self):
        self.messages, self.is_congested = [], False
        self.ends = {"a": Rpc(self._send), "b": Rpc(self._send)}
        self.gate, self.arrived, self.cancelled = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self.gate.set()
        self.error = None
        self.ends["a"].connected("b")
        self.ends["b"].connected("a")
        self.ends["b"].register("echo", ECHO, self._echo)

    def call(self, method="echo", **named):
        return asyncio.ensure_future(self.ends["a"].call("b", method, ECHO, DECISION, **named))

    def _send(self, peer, message):
        if not self.is_congested:
            self.messages.append(len(message))
            asyncio.get_running_loop().call_soon(self.ends[peer].received, "b" if peer == "a" else "a", message)
        return not self.is_congested

    async def _echo(self, _peer, **arguments):
        self.arrived.set()
        try:
            await self.gate.wait()
        except asyncio.CancelledError:
            self.cancelled.set()
            raise
        if self.error:
            raise self.error
        return await echo(**arguments)


@pytest.fixture
async def link():
    made = Link()
    yield made
    for end in made.ends.values():
        end.close()


async def refusal(call):
    with pytest.raises(Refused) as caught:
        await asyncio.wait_for(call, SECONDS)
    return caught.value


async def test_concurrent_calls_share_one_message_each_way_and_keep_their_values(link):
    results = await asyncio.gather(*(link.call(padding=bytes([number])) for number in range(100)))
    assert results == [(DECISION, bytes([number])) for number in range(100)]
    assert len(link.messages) == 2


async def test_large_calls_are_split_into_messages_that_the_link_accepts(link):
    await asyncio.gather(*(link.call(padding=bytes(4 << 20)) for _ in range(3)))
    assert max(link.messages) < 8 << 20
    assert (await refusal(link.call(padding=bytes(8 << 20)))).name == "BATCH_TOO_LARGE"


async def test_an_error_keeps_its_name_texts_and_redirect(link):
    link.error = Refused(Error.NOT_LEADER, "shard 1", "host:1", 5, leader="node-2", hint="Wait.")
    error = await refusal(link.call())
    assert vars(error) == vars(link.error)


async def test_an_unexpected_exception_and_an_unknown_method_are_named_errors(link):
    link.error = ValueError("a body")
    error = await refusal(link.call())
    assert (error.name, error.detail) == ("INTERNAL_ERROR", "ValueError")
    assert (await refusal(link.call("newer"))).name == "UPGRADE_UNFINISHED"
    assert (await refusal(link.call(padding=1))).name == "MALFORMED_REQUEST"


async def test_cancelling_a_call_cancels_it_at_the_callee(link):
    link.gate.clear()
    call = link.call()
    await link.arrived.wait()
    call.cancel()
    assert await asyncio.wait_for(link.cancelled.wait(), SECONDS)


async def test_a_lost_link_leaves_open_calls_unknown_and_later_ones_unsent(link):
    link.gate.clear()
    call = link.call()
    await link.arrived.wait()
    link.ends["a"].disconnected("b")
    link.ends["b"].disconnected("a")
    assert (await refusal(call)).name == "OUTCOME_UNKNOWN"
    await asyncio.wait_for(link.cancelled.wait(), SECONDS)
    assert isinstance(await refusal(link.call()), Unreachable)


async def test_a_congested_link_delays_calls_up_to_a_limit(link, monkeypatch):
    monkeypatch.setattr(module, "BACKLOG_BYTES_MAX", 10_000)
    link.is_congested = True
    waiting = link.call(padding=bytes(10_000))
    assert (await refusal(link.call())).name == "OVERLOADED"
    link.is_congested = False
    assert await waiting == (DECISION, bytes(10_000))


async def test_calls_from_one_peer_are_limited(link, monkeypatch):
    monkeypatch.setattr(module, "CALLS_MAX", 1)
    link.gate.clear()
    first = link.call()
    assert (await refusal(link.call())).name == "OVERLOADED"
    link.gate.set()
    assert await first == (DECISION, b"")


async def test_random_bytes_are_rejected_and_break_nothing(link):
    random = Random(28)
    for _ in range(2_000):
        try:
            link.ends["b"].received("a", b"\x91\x94" + random.randbytes(random.randrange(12)))
        except Refused as error:
            assert error.name == "MALFORMED_REQUEST"  # noqa: PT017 - a few are valid
    assert await link.call() == (DECISION, b"")
