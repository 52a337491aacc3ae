"""Runs the checks of a database."""

import asyncio
from datetime import datetime
from functools import partial

from tallymq._base.settings import check_seconds
from tallymq._base.threads import DaemonThreads
from tallymq._db.access import explained, own_source
from tallymq._db.background_sql import BackgroundSql, Make
from tallymq._relay.database import Database
from tallymq.doctor import (
    _backlog,
    _dead_clients,
    _guard,
    _inbox,
    _kept_rows,
    _lineage,
    _sequences,
    _server,
    _sources,
    _tables,
    _vacuum,
)
from tallymq.doctor._finding import Finding, Level
from tallymq.exceptions import TallyError


def examine(
    database: object,
    *,
    group: str = "",
    timeout_s: float = 30.0,
    advice: bool = False,
    last_backup: datetime | None = None,
) -> list[Finding]:
    """Check a database as `tallymq doctor` does. No broker is needed.

    Args:
        database: What a client takes as `checker=`, with the same role: a URL, an engine, a pool or a function.
        group: Look only at this producer group's outbox rows, sagas and checks.
        timeout_s: The time for each check. One that cannot finish is a finding.
        advice: Also return findings of the level "advice", after the others. A database that works may have some.
        last_backup: When the cluster's last backup was taken, to check that the rows of `keep_sent` reach back to it.

    Returns:
        The findings, errors first. Empty if all is well.

    Raises:
        ConfigurationError: An argument is invalid.
        Unavailable: The database cannot be reached.

    Example:
        for finding in examine("postgresql://bank@localhost/bank"):
            print(finding.problem, finding.fix)
    """
    # On a thread, because the caller's may run an event loop, as in a notebook.
    thread = DaemonThreads(1, "tallymq-doctor")
    try:
        examining = examine_async(database, group=group, timeout_s=timeout_s, advice=advice, last_backup=last_backup)
        return list(thread.submit(asyncio.run, examining).result())
    finally:
        thread.shutdown(wait=False)


async def examine_async(
    database: object,
    *,
    group: str = "",
    timeout_s: float = 30.0,
    advice: bool = False,
    last_backup: datetime | None = None,
) -> list[Finding]:
    """Like `examine`, on the running loop, which an async engine or pool needs.

    Args:
        database: As in `examine`.
        group: As in `examine`.
        timeout_s: As in `examine`.
        advice: As in `examine`.
        last_backup: As in `examine`.

    Returns:
        The findings, errors first.

    Raises:
        ConfigurationError: An argument is invalid.
        Unavailable: The database cannot be reached.

    Example:
        findings = await examine_async(engine)
    """
    check_seconds("timeout_s", timeout_s)
    if isinstance(database, str):
        database = Database(database, problem="That is not a database URL.").source
    source = own_source(database)

    async def run(check: Make[list[Finding]] | None) -> list[Finding]:
        """Each check has its own thread and connection, since the one before it may hang."""
        thread = DaemonThreads(1, "tallymq-doctor")
        try:
            with explained("The database"):
                async with asyncio.timeout(timeout_s):
                    return await (
                        BackgroundSql(source, thread).run(check) if check else _guard.try_commits(source, thread)
                    )
        finally:
            thread.shutdown(wait=False)

    findings = await run(_server.primary)

    async def findings_of(name: str, check: Make[list[Finding]] | None, level: Level = "error") -> list[Finding]:
        try:
            return await run(check)
        except TallyError as error:
            fix = "Correct the other findings, or allow more time, and run it again."
            return [Finding(name, level, f"This check could not finish. {error.message}", fix)]

    for name, check in _checks(group, last_backup).items():
        findings += await findings_of(name, check)
    sources = _sources.Sources()
    vacuum = _vacuum.Vacuum()

    async def watched() -> list[Finding]:
        return await findings_of("stranded", sources.stranded) + await findings_of("vacuum", vacuum.held_back)

    lasting = await watched()
    if sources.undated or vacuum.suspect:
        await asyncio.sleep(_sources.WATCH_S)
        lasting = await watched()
    findings += lasting
    if advice:
        findings += await findings_of("dead_clients", _dead_clients.locks_kept, "advice")
        findings += await findings_of("inbox", _inbox.unpruned, "advice")
    return sorted(findings, key=lambda each: each.level != "error")


def _checks(group: str, last_backup: datetime | None) -> dict[str, Make[list[Finding]] | None]:
    """Return the checks that need only one run, by name."""
    return {
        "tables": _tables.tables,
        "keys": _tables.keys,
        "grants": _tables.grants,
        "exposure": _tables.exposure,
        "policies": _tables.policies,
        "durability": _server.durability,
        "order": _server.order,
        "group": partial(_lineage.other_databases, group=group),
        "stranded": partial(_backlog.stranded, group=group),
        "sagas": partial(_backlog.stuck_sagas, group=group),
        "kept": partial(_kept_rows.kept, group=group, last_backup=last_backup),
        "sequences": _sequences.behind,
        # It needs a connection as the application has it, not one for steps.
        "guard": None,
    }
