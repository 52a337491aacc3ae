"""What this version breaks on purpose. Each break names a part of its step under "Upgrading" in the changelog."""

from typing import NamedTuple

from tests.support.paths import ROOT


class FailingProgram(NamedTuple):
    test: str
    """The last release's test that runs the program."""
    error: str
    """A part of what the program prints."""
    step: str


PROGRAMS: list[FailingProgram] = []

SURFACE: dict[str, str] = {}
"""The step for each fact of the last release's surface that has changed."""


def upgrading_steps() -> str:
    """Return the newest version's section "Upgrading", on one line."""
    newest = (ROOT / "CHANGELOG.md").read_text("utf-8").split("\n## ")[1]
    section = newest.partition("\n### Upgrading\n")[2].partition("\n### ")[0]
    return " ".join(section.split())
