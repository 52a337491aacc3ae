"""A draft reads its own writes and returns them as effects."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tallymq.txn.model.draft import Draft, encode
from tallymq.txn.model.state import CursorState, Mark
from tallymq.txn.model.types import ChecksDue, Delete, Put, TimersDue
from tests.support.view import SortedView

NUMBERS_MAX = 100
NUMBERS = st.integers(0, NUMBERS_MAX)


def cursor(number: int) -> CursorState:
    return CursorState("g", "t", number)


def draft_of(view: SortedView) -> Draft:
    return Draft(view, 1, 1, metadata_shard=True)


def key_of(number: int) -> bytes:
    return bytes((65, number))


@pytest.mark.long
@given(st.lists(st.tuples(st.sampled_from(("put", "delete", "write")), NUMBERS, NUMBERS, st.integers(0, 5))))
def test_ranges_see_the_changes_of_the_entry(steps: list[tuple[str, int, int, int]]) -> None:
    """Compare with a dict. Each step puts or deletes a range of keys, or writes out the changes so far."""
    view = SortedView()
    expected: dict[bytes, CursorState] = {}
    draft = draft_of(view)
    for step, (what, first, last, limit) in enumerate(steps):
        for key in map(key_of, range(first, last)):
            if what == "put":
                draft.put(key, cursor(step))
                expected[key] = cursor(step)
            elif what == "delete":
                draft.delete(key)
                expected.pop(key, None)
        if what == "write":
            view.fold(draft.effects())
            draft = draft_of(view)
            assert view.items() == sorted((key, encode(value)) for key, value in expected.items())
        for low, high in ((0, NUMBERS_MAX), (0, last), (first, NUMBERS_MAX), (first, last)):
            start, end = key_of(low), key_of(high)
            found = draft.range(start, end, limit, CursorState)
            assert found == sorted(pair for pair in expected.items() if start <= pair[0] < end)[:limit]
        assert draft.get(key_of(first), CursorState) == expected.get(key_of(first))


def test_the_last_write_to_a_key_wins() -> None:
    draft = draft_of(SortedView())
    draft.put(b"A", cursor(1))
    draft.delete(b"A")
    draft.delete(b"B")
    draft.put(b"B", Mark())
    assert draft.effects() == (Delete(b"A"), Put(b"B", b"\x90"))


def test_only_the_earliest_due_time_per_group_is_announced() -> None:
    draft = draft_of(SortedView())
    for due_ms in (30, 10, 20):
        draft.check_set(due_ms, "p", "x")
    draft.check_set(5, "q", "x")
    assert draft.effects() == (ChecksDue(10, "p", "x"), ChecksDue(5, "q", "x"))
    assert not any(isinstance(effect, TimersDue) for effect in draft.effects())
