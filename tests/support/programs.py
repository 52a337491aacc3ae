"""Locate the external programs that tests and demos start."""

import sys

from tests.conftest import find_program, missing_postgres, missing_program


def program_path(name: str) -> str:
    """Return the path of a program, which must be installed."""
    found = find_program(name)
    assert found is not None, f"there is no {name}: a mark needs_... has to ask for it"
    return found


def need_databases() -> None:
    """Exit with a short message if PostgreSQL or MariaDB is missing."""
    missing = [why for why in (missing_postgres(), missing_program("mariadbd")) if why]
    if missing:
        sys.exit(f"This {' and '.join(missing)}. On Debian: apt install postgresql mariadb-server")
