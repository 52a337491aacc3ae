"""How busy a thread is."""

import os
import threading
import time

import pytest

from tallymq.raftlog.node import cpu
from tallymq.raftlog.node.cpu import CROWDED_S, LOOK_S, Processor


def compute(seconds: float) -> None:
    """Keep this thread busy, by its own clock: beside other work that takes longer."""
    until = time.thread_time() + seconds
    while time.thread_time() < until:
        pass


def test_a_thread_that_computes_is_busy_and_one_that_waits_is_not() -> None:
    looked = Processor()
    try:
        compute(2 * LOOK_S)
        # Where it had to share the processor, it wanted to run all the same.
        assert looked.share(time.monotonic()) > 0.9
        began_s = time.monotonic()
        threading.Event().wait(2 * LOOK_S)
        assert looked.share(time.monotonic()) < 0.5
        assert time.monotonic() - began_s >= LOOK_S
    finally:
        looked.close()


def test_the_figure_is_renewed_now_and_then_only(monkeypatch: pytest.MonkeyPatch) -> None:
    looked = Processor()
    monkeypatch.setattr(looked, "_times", lambda: pytest.fail("nothing is read again so soon"))
    assert looked.share(time.monotonic() + LOOK_S / 4) == 0
    looked.close()


def test_without_the_kernels_count_the_threads_own_has_to_do(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> int:
        raise FileNotFoundError

    monkeypatch.setattr(cpu.os, "open", refuse)
    looked = Processor()
    compute(2 * LOOK_S)
    assert looked.share(time.monotonic()) > 0
    looked.close()


def test_the_file_is_given_back() -> None:
    before = len(os.listdir("/proc/self/fd"))
    looked = Processor()
    looked.close()
    looked.close()
    assert len(os.listdir("/proc/self/fd")) == before


def test_a_thread_that_had_to_wait_for_a_processor_is_crowded_for_a_while(monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel's counts are given: what else runs on this machine is not known."""
    counts = iter([(0.0, 0.0), (0.9, 0.01), (1.0, 0.11), (1.0, 0.11), (1.0, 0.11)])
    looked, now_s, found = Processor(), time.monotonic(), []
    monkeypatch.setattr(looked, "_times", lambda: next(counts))
    for passed_s in (1.0, 1.0, 1.0, CROWDED_S / 2, CROWDED_S):
        now_s += passed_s
        looked.share(now_s)
        found.append(looked.is_crowded)
    looked.close()
    assert found == [False, False, True, True, False]
