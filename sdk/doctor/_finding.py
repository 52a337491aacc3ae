"""What a check reports."""

from collections.abc import Generator
from dataclasses import dataclass
from typing import Literal

from tallymq._db.steps import Rows, Statement

Level = Literal["error", "warning", "advice"]


@dataclass(frozen=True, slots=True)
class Finding:
    """One problem of a database.

    Example:
        for finding in examine("sqlite:///bank.db"):
            print(finding.level, finding.problem, finding.fix)
    """

    check: str
    """One of tables, keys, grants, exposure, policies, primary, durability, order, group, stranded, sagas, kept,
    sequences, vacuum and guard. Advice has dead_clients or inbox.
    """
    level: Level
    """An error stops clients or holds up messages now. A warning is a risk, or concerns an optional feature.

    Advice is about defaults that work, but do harm one day. It is returned only on request.
    """
    problem: str
    """What was found."""
    fix: str
    """What to do about it."""


Findings = Generator[Statement, Rows, list[Finding]]
