"""run() shares SIGTERM with the program around it and puts back the handler that it found."""

import asyncio
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
import uvloop

from tallymq import AsyncTally, Tally
from tallymq._runtime.signals import on_sigterm
from tallymq.memory import Broker
from tests.support.waiting import DEADLINE_S, until


@pytest.fixture
def calls() -> Iterator[list[str]]:
    """Install the application's SIGTERM handler, and yield the list of calls."""
    seen: list[str] = []
    before = signal.signal(signal.SIGTERM, lambda *_: seen.append("program"))
    yield seen
    signal.signal(signal.SIGTERM, before)


def test_run_ends_calls_the_programs_handler_and_restores_it(
    memory_broker: Broker, calls: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    handler, tally = signal.getsignal(signal.SIGTERM), Tally(memory_broker.url)
    monkeypatch.setattr(tally, "start", lambda: signal.raise_signal(signal.SIGTERM))
    tally.run()
    assert (calls, signal.getsignal(signal.SIGTERM)) == (["program"], handler)


@pytest.mark.parametrize("new_loop", [asyncio.SelectorEventLoop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize("on_loop", [False, True], ids=["signal.signal", "add_signal_handler"])
def test_async_runs_all_end_and_the_programs_handler_keeps_working(
    memory_broker: Broker, calls: list[str], new_loop: object, on_loop: bool
) -> None:
    async def program() -> None:
        if on_loop:
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, calls.append, "program")
        handler = signal.getsignal(signal.SIGTERM)
        runs = [asyncio.create_task(AsyncTally(memory_broker.url).run()) for _ in range(2)]
        await until(lambda: signal.getsignal(signal.SIGTERM) is not handler)
        signal.raise_signal(signal.SIGTERM)
        await asyncio.wait_for(asyncio.gather(*runs), DEADLINE_S)
        await until(lambda: calls == ["program"])
        assert signal.getsignal(signal.SIGTERM) is handler
        signal.raise_signal(signal.SIGTERM)
        await until(lambda: calls == ["program"] * 2)

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(program())


def test_runs_may_end_in_any_order(calls: list[str]) -> None:
    handler = signal.getsignal(signal.SIGTERM)
    with ExitStack() as first:
        first.enter_context(on_sigterm(lambda: calls.append("first")))
        with on_sigterm(lambda: calls.append("second")):
            first.close()
            signal.raise_signal(signal.SIGTERM)
    assert (calls, signal.getsignal(signal.SIGTERM)) == (["second", "program"], handler)


def test_a_handler_installed_during_run_stays_and_what_it_restores_is_harmless() -> None:
    code = """
import signal
from tallymq._runtime.signals import on_sigterm
with on_sigterm(lambda: print("stop")):
    saved = signal.signal(signal.SIGTERM, lambda *_: print("later", flush=True))
signal.raise_signal(signal.SIGTERM)
signal.signal(signal.SIGTERM, saved)
signal.raise_signal(signal.SIGTERM)
"""
    ran = subprocess.run([sys.executable, "-P", "-c", code], capture_output=True, text=True, timeout=DEADLINE_S)
    assert (ran.returncode, ran.stdout) == (-signal.SIGTERM, "later\n")


@pytest.mark.long
def test_ctrl_c_ends_a_blocking_run_inside_asyncio_run():
    program = """
import asyncio, signal, tallymq
signal.signal(signal.SIGINT, signal.default_int_handler)
async def main():
    tally = tallymq.Tally("memory://")
    tally.start = lambda: signal.raise_signal(signal.SIGINT)
    tally.run()
    print("closed")
asyncio.run(main())
"""
    ran = subprocess.run([sys.executable, "-P", "-c", program], capture_output=True, text=True, timeout=60)
    assert ran.stdout == "closed\n", ran.stderr
