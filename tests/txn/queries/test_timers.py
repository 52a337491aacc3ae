"""Cleanup timers wait for each other, within limits. No other timer waits."""

import pytest

from tallymq.txn.model import keys
from tallymq.txn.model.draft import encode
from tallymq.txn.model.keys import Timer
from tallymq.txn.model.state import MARK
from tallymq.txn.model.types import Put
from tallymq.txn.queries.timers import CLEANUP_BATCH, CLEANUP_DELAY_MS_MAX, CLEANUP_TIMERS, next_expire_ms
from tests.support.view import SortedView

FIRST_MS = 5_000


def delay_ms(*timers: tuple[int, Timer]) -> int:
    """Return how long after the first timer Expire is proposed. The times are relative to the first."""
    view = SortedView()
    view.fold([Put(keys.timer_key(FIRST_MS + after_ms, timer, b""), encode(MARK)) for after_ms, timer in timers])
    return next_expire_ms(view, FIRST_MS) - FIRST_MS


def test_cleanup_waits_for_a_second_at_most() -> None:
    timers = (0, Timer.HALF), (10, Timer.FRAME), (CLEANUP_DELAY_MS_MAX + 1, Timer.DELAYED)
    assert delay_ms(*timers) == CLEANUP_DELAY_MS_MAX


def test_a_full_batch_of_cleanup_does_not_wait() -> None:
    assert delay_ms(*[(after_ms, Timer.FRAME) for after_ms in range(2 * CLEANUP_BATCH)]) == CLEANUP_BATCH - 1


@pytest.mark.parametrize("timer", sorted(set(Timer) - CLEANUP_TIMERS), ids=lambda timer: timer.name)
def test_other_timers_fire_on_time(timer: Timer) -> None:
    assert delay_ms((0, timer), (10, Timer.HALF)) == 0
    assert delay_ms((0, Timer.HALF), (10, timer)) == 10
