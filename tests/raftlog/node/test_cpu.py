"""Measuring a thread's CPU load."""

import os
import threading
import time

import pytest

from tallymq.raftlog.node import cpu
from tallymq.raftlog.node.cpu import CONTENDED_S, SAMPLE_S, CpuMonitor
from tests.support.waiting import wait_for


def compute(seconds: float) -> None:
    """Keep this thread busy for `seconds` of its own CPU time, which takes longer on a busy machine."""
    until = time.thread_time() + seconds
    while time.thread_time() < until:
        pass


@pytest.mark.needs_linux
def test_a_thread_that_computes_is_busy_and_one_that_waits_is_not() -> None:
    looked = CpuMonitor()
    try:

        def is_busy() -> bool:
            compute(2 * SAMPLE_S)
            return looked.share(time.monotonic()) > 0.9

        # Waiting for the CPU counts as busy too, but time that a hypervisor takes away does not and can spoil a sample.
        wait_for("a busy sample", is_busy, pause_s=0)
        began_s = time.monotonic()
        threading.Event().wait(2 * SAMPLE_S)
        assert looked.share(time.monotonic()) < 0.5
        assert time.monotonic() - began_s >= SAMPLE_S
    finally:
        looked.close()


def test_the_load_is_refreshed_only_periodically(monkeypatch: pytest.MonkeyPatch) -> None:
    looked = CpuMonitor()
    monkeypatch.setattr(looked, "_times", lambda: pytest.fail("nothing is read again so soon"))
    assert looked.share(time.monotonic() + SAMPLE_S / 4) == 0
    looked.close()


def test_thread_time_is_the_fallback_without_kernel_statistics(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> int:
        raise FileNotFoundError

    monkeypatch.setattr(cpu.os, "open", refuse)
    looked = CpuMonitor()
    compute(2 * SAMPLE_S)
    assert looked.share(time.monotonic()) > 0
    looked.close()


def test_the_statistics_file_is_closed() -> None:
    before = len(os.listdir("/dev/fd"))
    looked = CpuMonitor()
    looked.close()
    looked.close()
    assert len(os.listdir("/dev/fd")) == before


def test_a_thread_that_waited_for_a_cpu_counts_as_contended_for_a_while(monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel's counters are faked, because the test cannot control what else runs on the machine."""
    counts = iter([(0.0, 0.0), (0.9, 0.01), (1.0, 0.11), (1.0, 0.11), (1.0, 0.11)])
    looked, now_s, found = CpuMonitor(), time.monotonic(), []
    monkeypatch.setattr(looked, "_times", lambda: next(counts))
    for passed_s in (1.0, 1.0, 1.0, CONTENDED_S / 2, CONTENDED_S):
        now_s += passed_s
        looked.share(now_s)
        found.append(looked.is_contended)
    looked.close()
    assert found == [False, False, True, True, False]
