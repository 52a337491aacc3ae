"""Entry timestamps never go back, stay close to real time, and are not moved by one wrong clock."""

from collections.abc import Callable

import pytest

from tallymq.raftlog.apply.timestamps import COMPARE_MS, SLEWED_PART, STEADY_MS, STRAY_MS_MAX, Timestamps, median_ms

HOUR_MS = 3_600_000
START_MS = 1_700_000_000_000


class Clocks:
    def __init__(self) -> None:
        self.wall_ms = START_MS
        self.monotonic_ms = 5_000

    def pass_by(self, duration_ms: int) -> None:
        self.wall_ms += duration_ms
        self.monotonic_ms += duration_ms

    def stamps(self) -> Timestamps:
        return Timestamps(lambda: self.wall_ms, lambda: self.monotonic_ms)

    def of_all(self) -> Callable[[], list[int]]:
        """The clocks of three nodes that agree."""
        return lambda: [self.wall_ms] * 3


def test_stamps_follow_a_good_clock_exactly() -> None:
    clocks = Clocks()
    stamps = clocks.stamps()
    for _ in range(10):
        clocks.pass_by(123)
        assert stamps.next_ms() == clocks.wall_ms


def test_a_clock_an_hour_ahead_moves_time_by_the_bound_and_then_slowly() -> None:
    clocks = Clocks()
    stamps = clocks.stamps()
    clocks.wall_ms += HOUR_MS
    assert stamps.next_ms() == START_MS + STRAY_MS_MAX
    clocks.pass_by(10_000)
    assert stamps.next_ms() == START_MS + 11_000 + STRAY_MS_MAX, "no other clock contradicts it"


def test_a_clock_set_an_hour_back_neither_turns_time_back_nor_stops_it() -> None:
    clocks = Clocks()
    stamps = clocks.stamps()
    before = stamps.next_ms()
    clocks.wall_ms -= HOUR_MS
    assert stamps.next_ms() == before
    clocks.pass_by(10_000)
    assert stamps.next_ms() == before + 9_000 - STRAY_MS_MAX, "no other clock contradicts it, so the time moves back"


def test_a_new_leader_never_stamps_earlier_than_existing_entries() -> None:
    clocks = Clocks()
    stamps = clocks.stamps()
    stamps.lead(START_MS + HOUR_MS, clocks.of_all())
    assert stamps.next_ms() == START_MS + HOUR_MS
    clocks.pass_by(2_000)
    assert stamps.next_ms() == START_MS + HOUR_MS + 1_800 - STRAY_MS_MAX


def test_a_new_leader_catches_up_with_the_clocks_of_a_majority_and_not_with_its_own() -> None:
    clocks = Clocks()
    clocks.wall_ms += 24 * HOUR_MS
    stamps = clocks.stamps()
    stamps.lead(START_MS - HOUR_MS, lambda: [clocks.wall_ms, START_MS, START_MS + 5])
    assert stamps.next_ms() == START_MS + 5 + STRAY_MS_MAX


@pytest.mark.long
def test_time_that_ran_ahead_converges_under_any_leader_and_barely_extends_leases() -> None:
    clocks = Clocks()
    stamps = clocks.stamps()
    stamps.lead(START_MS + HOUR_MS, clocks.of_all())
    for second in range(10 * 3_600):
        before = stamps.next_ms()
        if second % 600 == 0:
            # Another node, which knows only the stamped time.
            stamps = clocks.stamps()
            stamps.lead(before, clocks.of_all())
        clocks.pass_by(COMPARE_MS)
        assert before + COMPARE_MS - COMPARE_MS // SLEWED_PART - STRAY_MS_MAX <= stamps.next_ms() <= before + COMPARE_MS
    for _ in range(10):
        clocks.pass_by(COMPARE_MS)
        assert stamps.next_ms() == clocks.wall_ms


@pytest.mark.long
def test_time_that_followed_a_slow_clock_catches_up_once_it_is_corrected() -> None:
    clocks = Clocks()
    stamps = clocks.stamps()
    clocks.wall_ms -= HOUR_MS
    for _ in range(10 * 3_600):
        clocks.pass_by(COMPARE_MS)
        stamps.next_ms()
    assert stamps.next_ms() == clocks.wall_ms
    clocks.wall_ms += HOUR_MS
    before = stamps.next_ms()
    for _ in range(10 * 3_600):
        clocks.pass_by(COMPARE_MS)
        assert before <= stamps.next_ms() <= before + COMPARE_MS + COMPARE_MS // SLEWED_PART
        before = stamps.next_ms()
    assert before == clocks.wall_ms


def test_two_clocks_that_differ_never_move_time_back() -> None:
    clocks = Clocks()
    stamps = clocks.stamps()
    for wrong_ms in (-HOUR_MS, HOUR_MS):
        stamps.lead(START_MS, lambda wrong_ms=wrong_ms: [clocks.wall_ms, clocks.wall_ms + wrong_ms])
        for _ in range(3_600):
            clocks.pass_by(COMPARE_MS)
            assert stamps.next_ms() == clocks.wall_ms


def test_the_median_is_a_clock_that_at_least_half_have_reached() -> None:
    assert [median_ms([5]), median_ms([9, 1]), median_ms([9, 1, 5]), median_ms([1, 2, 3, 99])] == [5, 1, 5, 2]


def step_due(stamps: Timestamps, clocks: Clocks, undoable_ms: int) -> int:
    assert stamps.due_step_ms(undoable_ms) == 0, "the clocks must ask twice"
    clocks.pass_by(STEADY_MS)
    return stamps.due_step_ms(undoable_ms)


def test_only_time_that_the_node_has_not_measured_is_a_step() -> None:
    clocks = Clocks()
    stamps = clocks.stamps()
    stamps.note(START_MS)
    clocks.pass_by(HOUR_MS)
    assert stamps.lead(START_MS, clocks.of_all()) == 0
    clocks.wall_ms += 2 * HOUR_MS
    assert stamps.lead(START_MS, clocks.of_all()) == 2 * HOUR_MS
    assert clocks.stamps().lead(START_MS, clocks.of_all()) == 3 * HOUR_MS


def test_corrected_clocks_undo_a_step_but_no_more() -> None:
    for back_ms, undoable_ms, undone_ms in [
        (HOUR_MS, 2 * HOUR_MS, HOUR_MS),
        (HOUR_MS, 0, 0),
        (9 * HOUR_MS, HOUR_MS, 0),
    ]:
        clocks = Clocks()
        stamps = clocks.stamps()
        stamps.lead(START_MS, clocks.of_all())
        clocks.wall_ms -= back_ms
        assert abs(step_due(stamps, clocks, undoable_ms) + undone_ms) <= COMPARE_MS


def test_one_slow_clock_undoes_nothing() -> None:
    clocks = Clocks()
    stamps = clocks.stamps()
    stamps.lead(START_MS, lambda: [clocks.wall_ms, clocks.wall_ms - HOUR_MS])
    assert step_due(stamps, clocks, HOUR_MS) == 0


def test_a_leader_steps_ahead_after_a_suspend_and_after_slow_clocks_are_corrected() -> None:
    for slow_ms in (0, HOUR_MS):
        clocks = Clocks()
        stamps = clocks.stamps()
        clocks.wall_ms -= slow_ms
        stamps.lead(START_MS, clocks.of_all())
        clocks.wall_ms = START_MS + HOUR_MS
        assert abs(step_due(stamps, clocks, 0) - HOUR_MS) <= COMPARE_MS


def test_a_leader_does_not_step_ahead_to_its_own_clock() -> None:
    clocks = Clocks()
    stamps = clocks.stamps()
    clocks.wall_ms += HOUR_MS
    stamps.lead(START_MS, lambda: [clocks.wall_ms, clocks.wall_ms - HOUR_MS])
    assert step_due(stamps, clocks, 0) == 0


def test_a_follower_goes_by_a_leader_and_not_by_its_own_clock() -> None:
    clocks = Clocks()
    stamps = clocks.stamps()
    stamps.follow(START_MS + HOUR_MS)
    clocks.pass_by(60_000)
    assert abs(stamps.next_ms() - clocks.wall_ms - HOUR_MS) <= STRAY_MS_MAX
