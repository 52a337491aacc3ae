"""Reads the steps of a plan that changes the nodes."""

from collections.abc import Iterable


def split_warnings(text: str) -> tuple[str, list[str]]:
    """Return a step and the warnings in its text. The server appends them to the last step, where programs look."""
    step, *warnings = text.split(" Warning: ")
    return step, warnings


def gist_of(steps: Iterable[tuple[str, bool]]) -> list[str]:
    """Return what must still hold when a plan is confirmed, from each step's text and whether it moves leaders.

    Leaders move all the time, so their steps do not count.
    """
    gist = []
    for text, moves_leaders in steps:
        step, warnings = split_warnings(text)
        gist += warnings if moves_leaders else [step, *warnings]
    return gist
