"""What this version breaks on purpose. Each break names a part of its step under "Upgrading" in the changelog."""

from typing import NamedTuple

from tests.support.paths import ROOT


class FailingProgram(NamedTuple):
    test: str
    """The last release's test that runs the program."""
    error: str
    """A part of what the program prints."""
    step: str


PROGRAMS = [
    FailingProgram(
        test="test_the_worker_of_django_waits_for_the_broker_and_can_be_stopped_meanwhile",
        error="takes no db",
        step="a handler without `db` must say `inbox=False`",
    ),
    FailingProgram(
        test="test_the_copy_equals_its_source[postgresql-mariadb-1]",
        error="Pass --expect-rows",
        step="as the table-copy recipe does",
    ),
]

SURFACE = {
    "cli tallymq sink --expect-rows range": "`--expect-rows any`",
    "cli tallymq sink --reading choices": "`--reading 0.3` and `0.4` are now",
    "django tasks option atomic default": "Django's tasks must state `ATOMIC`",
    "package Python 3 minor versions": "A node needs Python 3.14",
    "package extras": "The extra `memory` is gone",
    "python tallymq.AsyncTally()": "TCP timeout is 30 s",
    "python tallymq.Tally()": "TCP timeout is 30 s",
    "setting dead_letters_kept_ms default": "Dead letters no longer expire by default",
} | {
    f"python tallymq.{name}": "`Way` and `.way` are gone"
    for name in (
        *("AsyncTally.way", "AsyncTally.way()", "AsyncTransaction.way", "Tally.way", "Tally.way()", "Transaction.way"),
        *("Way", "Way.OUTBOX", "Way.SERVICE", "types.Way", "types.Way.OUTBOX", "types.Way.SERVICE", "django.Sent.way"),
    )
}
SURFACE |= {
    f"metric tallymq_{name}{part}": f"`tallymq_{name}`"
    for name in (
        *("log_freed_bytes", "log_carried_bytes", "trimmed_batches", "scrub_read_bytes", "scrub_damaged_bodies"),
        *("repaired_bodies", "scrub_finished_seconds", "resolutions_untold_seconds"),
    )
    for part in ("", " labels")
}
# A leader set it only beside nodes of the first release.
SURFACE["peer call admin.groups.put_group result $.group_wide"] = "A rolling upgrade works only from 0.10.0"
"""The step for each fact of the last release's surface that has changed."""


def upgrading_steps() -> str:
    """Return the newest version's section "Upgrading", on one line."""
    newest = (ROOT / "CHANGELOG.md").read_text("utf-8").split("\n## ")[1]
    section = newest.partition("\n### Upgrading\n")[2].partition("\n### ")[0]
    return " ".join(section.split())
