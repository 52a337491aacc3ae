"""Peer queries stay compatible between versions."""

import pytest

from tests.proto import questions


def test_peer_queries_are_unchanged() -> None:
    assert questions.broken(questions.recorded(), questions.current()) == []


def test_additions_are_recorded() -> None:
    assert questions.current() == questions.recorded(), "run: python -m tests.proto.questions"


@pytest.mark.parametrize(
    ("place", "instead"),
    [
        ("tuple DeletionProgress 0", "bool settled"),
        ("struct QueueInfo 1", None),
        ("question members", "[str]"),
        ("arguments group_copy 0", "int name"),
        ("arguments members 0", "str name"),
        ("tuple Members 3", "int version"),
        ("struct QueueInfo 99", "int size"),
    ],
)
def test_the_guard_detects_incompatible_changes(place: str, instead: str | None) -> None:
    now = questions.current()
    now.pop(place, None)
    if instead is not None:
        now[place] = instead
    assert len(questions.broken(questions.recorded(), now)) == 1


@pytest.mark.parametrize(
    "added",
    [
        {"struct QueueInfo 99": "int size with a default"},
        {"question sizes": "Size", "arguments sizes 0": "str topic", "tuple Size 0": "int bytes"},
    ],
)
def test_the_guard_accepts_additions_that_older_versions_ignore(added: dict[str, str]) -> None:
    assert questions.broken(questions.recorded(), {**questions.current(), **added}) == []
