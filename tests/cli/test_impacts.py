"""The rule that an action does no more than its plan showed."""

import pytest

from tallymq._shared.impacts import Impact, Shown

FIRST = Impact("topic 1", {"skipped": 5, "lost": 0}, {"replayed": 10})


def carried(impact, earlier=None):
    return Shown.decode(Shown.of(impact, earlier).encode())


@pytest.mark.parametrize(
    "now", [FIRST, Impact("topic 1"), Impact("topic 1", {"skipped": 4, "new": 0}, {"replayed": 9})]
)
def test_a_plan_covers_as_much_or_less(now):
    assert carried(FIRST).covers(now)


@pytest.mark.parametrize(
    "now",
    [
        Impact("topic 2"),
        Impact("topic 1", {"skipped": 6}),
        Impact("topic 1", {"lost": 1}),
        Impact("topic 1", {"new": 1}),
        Impact("topic 1", rising={"replayed": 11}),
    ],
)
def test_a_plan_covers_neither_more_of_anything_nor_another_basis(now):
    assert not carried(FIRST).covers(now)


def test_a_count_that_traffic_has_raised_gets_a_warning_instead_of_a_second_limit():
    second = Impact("topic 1", {"skipped": 6}, {"replayed": 11, "dead letters": 0})
    shown = carried(second, carried(FIRST))
    assert ["replayed has risen" in each for each in shown.warnings(second)] == [True]
    assert shown.covers(Impact("topic 1", {"skipped": 6}, {"replayed": 999}))
    assert not shown.covers(Impact("topic 1", {"skipped": 7}))
    assert not shown.covers(Impact("topic 1", rising={"dead letters": 1}))


def test_the_plan_for_another_basis_has_all_its_limits():
    shown = carried(Impact("topic 2", rising={"replayed": 11}), carried(FIRST))
    assert not shown.covers(Impact("topic 2", rising={"replayed": 12}))


@pytest.mark.parametrize("text", ["", "x", "x y", "x y:z"])
def test_a_damaged_form_covers_nothing(text):
    assert not Shown.decode(text).covers(Impact())
