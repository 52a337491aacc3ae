"""Checks that the rows of `keep_sent` would be enough after a restore, and that sending them again is harmless."""

from collections.abc import Generator
from datetime import datetime

from tallymq._base.formats import duration_text, time_text
from tallymq._db.steps import Rows, Statement, number, text
from tallymq._outbox import keeping, kept_rows, resending
from tallymq._outbox.resending import Progress
from tallymq.doctor._finding import Finding, Findings
from tallymq.doctor._tables import existing


def kept(dialect: str, group: str, last_backup: datetime | None) -> Findings:
    """Compare each group's time with the last backup and with this database's inbox, and find rows that were missed."""
    found: list[Finding] = []
    for known in (yield from keeping.find_all(dialect)):
        if group in ("", known.producer_group):
            progress = yield from resending.progress(dialect, known)
            found += _missed(progress)
            found += _behind_backup(progress, round(last_backup.timestamp() * 1000)) if last_backup else []
            found += yield from _beyond_inbox(dialect, progress)
    return found


def _missed(progress: Progress) -> Generator[Finding]:
    known = progress.known
    if progress.has_gap:
        problem = resending.describe_gap(known.producer_group, known.gap_from_ms, known.gap_until_ms)
        yield Finding("kept", "warning", problem, "Send them again from your own data, and keep rows for longer.")
    if progress.database_ms < known.unkept_ms + known.keep_ms:
        problem = (
            f"A shipper of producer group {known.producer_group} kept no rows, last at {time_text(known.unkept_ms)}."
        )
        fix = "Upgrade the group's processes and relays, grant their roles access to tallymq_*, and take a backup."
        yield Finding("kept", "warning", problem, fix)


def _behind_backup(progress: Progress, backup_ms: int) -> Generator[Finding]:
    known = progress.known
    kept_since_ms = max(known.complete_ms, progress.database_ms - known.keep_ms)
    if backup_ms < kept_since_ms:
        problem = (
            f"The last backup is from {time_text(backup_ms)}, but producer group {known.producer_group} keeps its rows "
            f"only since {time_text(kept_since_ms)}. A restore would lose the messages between."
        )
        fix = f"Take a backup now. Take one more often than every {duration_text(known.keep_ms)}, or raise keep_sent."
        yield Finding("kept", "warning", problem, fix)


def _beyond_inbox(dialect: str, progress: Progress) -> Generator[Statement, Rows, list[Finding]]:
    """Only the receivers that use this database are known."""
    if "tallymq_pruned" not in (yield from existing(dialect)):
        return []
    known = progress.known
    topics = yield from kept_rows.topics(known.producer_group)
    sql = "SELECT consumer_group, topic, MAX(before_ms) FROM tallymq_pruned GROUP BY 1, 2 ORDER BY 1, 2"
    names = [
        f"{text(group)!r} on {text(topic)!r}"
        for group, topic, before_ms in (yield Statement(sql)).rows
        if text(topic) in topics and number(before_ms) > progress.database_ms - known.keep_ms
    ]
    if not names:
        return []
    keep = duration_text(known.keep_ms)
    problem = (
        f"Producer group {known.producer_group} may send rows of the last {keep} again, but the inbox is pruned sooner "
        f"for {', '.join(names)}. These groups would make resent messages dead letters."
    )
    return [Finding("kept", "warning", problem, f"Keep inbox rows for longer than {keep}, or lower keep_sent.")]
