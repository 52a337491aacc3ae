"""Checks for transactions in doubt that this database's clients may not decide."""

from tallymq._db import lineage
from tallymq._db.identity import Stamp, identify
from tallymq.doctor._finding import Finding, Findings
from tallymq.doctor._tables import existing

FOREIGN_MS = 86_400_000
"""How long a check about another database is reported."""


def other_databases(dialect: str, group: str) -> Findings:
    """Find whether this database's clients were asked about transactions of another database or server."""
    if "tallymq_relay" not in (yield from existing(dialect)):
        return []
    found = []
    for stamp, age_ms in (yield from lineage.foreign_ages_ms(dialect, group)).items():
        if age_ms > FOREIGN_MS:
            continue
        seen, command = f"last seen {age_ms // 60_000} minutes ago", f"`tallymq transaction adopt {stamp} DATABASE_URL`"
        named = Stamp.from_text(stamp)
        own = (yield from identify(dialect)).stamp
        is_other_server = own.of_server != named.of_server
        if dialect == "mysql" and is_other_server and (yield from lineage.ran_beside(own, named)):
            problem = (
                "A transaction is in doubt that began on another server of this database, whose changes this server "
                f"has replicated, as before a failback; {seen}."
            )
            fix = f"If that server no longer takes writes, run {command}. Otherwise give each server its own group=."
        else:
            problem = f"Another database shares a producer group with this one, {seen}."
            fix = (
                "Give each database and each copy its own group=. If this database has replaced that one, run "
                f"{command}."
            )
        found.append(Finding("group", "warning", problem, fix))
    return found
