"""Group-commit linger: when a group commit waits for more proposals."""

import itertools

import pytest

from tallymq.raftlog.node.group_commit import (
    CLOCK_S,
    ENOUGH_BYTES,
    MANY_PROPOSALS,
    QUIET_S,
    SKIPS_MAX,
    SMALL_ENOUGH_BYTES,
    WAIT_S_MAX,
    Linger,
)

KIB = 1024


def idle() -> float:
    """Return the CPU time of an event loop that does no work."""
    return 0.0


def test_a_group_commit_does_not_linger_without_other_callers() -> None:
    assert Linger(idle).wait_s(0, 0, 5.0) == 0


def test_a_group_commit_lingers_until_no_more_proposals_arrive() -> None:
    linger = Linger(idle)
    assert linger.wait_s(1, KIB, 5.0) == pytest.approx(QUIET_S)
    assert linger.wait_s(1, KIB, 5.002) == pytest.approx(QUIET_S - 0.002)
    assert linger.wait_s(2, KIB, 5.002) == pytest.approx(QUIET_S), "one more: perhaps there are others"
    assert linger.wait_s(2, KIB, 5.002 + QUIET_S) == 0


def test_lingering_is_bounded_under_continuous_proposals() -> None:
    linger, now_s = Linger(idle), 5.0
    for callers in range(1, 1_000):
        if linger.wait_s(callers, KIB, now_s) == 0:
            break
        now_s += QUIET_S / 2
    assert 5.0 + WAIT_S_MAX - CLOCK_S <= now_s < 5.0 + WAIT_S_MAX + QUIET_S


def test_a_large_proposal_does_not_linger() -> None:
    assert Linger(idle).wait_s(1, ENOUGH_BYTES, 5.0) == 0


def test_many_small_proposals_fill_a_larger_batch() -> None:
    assert Linger(idle).wait_s(50, ENOUGH_BYTES, 5.0) > 0
    assert Linger(idle).wait_s(500, SMALL_ENOUGH_BYTES, 5.0) == 0


def test_each_group_commit_has_its_own_linger_time() -> None:
    linger = Linger(idle)
    linger.wait_s(MANY_PROPOSALS, KIB, 5.0)
    assert linger.wait_s(MANY_PROPOSALS, KIB, 6.0) == 0
    assert linger.wait_s(1, KIB, 6.0) == pytest.approx(QUIET_S)


def waits_among(linger: Linger, batches: int, callers: int) -> int:
    """Count the batches that wait, if each begins with one proposal, and a wait gathers `callers`."""
    waits = 0
    for now_s in range(batches):
        if linger.wait_s(1, KIB, now_s):
            waits += 1
            assert linger.wait_s(callers, KIB, now_s + WAIT_S_MAX) == 0
    return waits


def test_few_callers_hardly_ever_wait() -> None:
    assert waits_among(Linger(idle), 1_000, MANY_PROPOSALS - 1) < 25


def test_waits_resume_once_the_callers_are_many() -> None:
    linger = Linger(idle)
    waits_among(linger, 1_000, 1)
    assert waits_among(linger, 1_000, MANY_PROPOSALS) >= 1_000 - SKIPS_MAX


def test_one_small_batch_among_large_ones_skips_one_wait() -> None:
    linger = Linger(idle)
    waits_among(linger, 1_000, 1)
    waits_among(linger, 1_000, MANY_PROPOSALS)
    waits_among(linger, 1, 1)
    assert waits_among(linger, 10, MANY_PROPOSALS) == 9


def test_waits_resume_when_another_leaders_callers_share_the_batches() -> None:
    linger = Linger(idle)
    waits_among(linger, 1_000, 1)
    linger.note_other_callers()
    assert waits_among(linger, 1, 1) == 1


def test_few_proposals_wait_while_the_event_loop_works_meanwhile() -> None:
    cpu_times_s = itertools.count(step=WAIT_S_MAX)
    assert waits_among(Linger(lambda: next(cpu_times_s)), 100, 2) == 100
