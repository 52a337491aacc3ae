"""The programs that the client refuses, because a savepoint cannot stand in for their commit."""

from fnmatch import fnmatchcase
from typing import NamedTuple


class Refusal(NamedTuple):
    program: str
    drivers: str
    """Patterns of driver names, separated by spaces."""
    modes: str
    error: str
    """A part of the error's text."""


REFUSALS = (Refusal("ddl", "*mysql*", "block handler group bound atomic", "would end the database transaction"),)


def refusal_of(driver, program, mode):
    """Return the refusal that is declared for a case, or None."""
    for each in REFUSALS:
        is_driver = any(fnmatchcase(driver, pattern) for pattern in each.drivers.split())
        if is_driver and each.program == program and mode in each.modes.split():
            return each
    return None
