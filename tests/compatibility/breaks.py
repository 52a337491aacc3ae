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

_AWAITED = "counts as a coroutine function for frameworks"
SURFACE = {
    "python tallymq.AsyncReceivedMessage.*": _AWAITED,
    "python tallymq.AsyncSaga.start": _AWAITED,
    "python tallymq.AsyncTally.publish": _AWAITED,
    "python tallymq.admin.AsyncAdmin.*": _AWAITED,
}
"""The step for each fact of the last release's surface that has changed.

A `*` stands for one name. It covers no signature, and nothing that is gone.
"""


def rule_for(name: str, *, is_gone: bool) -> str:
    """Return the key that `SURFACE` needs for a changed fact."""
    owner, _, member = name.rpartition(".")
    return f"{owner}.*" if f"{owner}.*" in SURFACE and member.isidentifier() and not is_gone else name


def upgrading_steps() -> str:
    """Return the newest version's section "Upgrading", on one line."""
    newest = (ROOT / "CHANGELOG.md").read_text("utf-8").split("\n## ")[1]
    section = newest.partition("\n### Upgrading\n")[2].partition("\n### ")[0]
    return " ".join(section.split())
