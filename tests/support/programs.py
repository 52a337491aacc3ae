"""Locate and run the external programs that tests and demos start."""

import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.support.needs import find_program, missing_postgres, missing_program
from tests.support.waiting import wait_for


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


@contextmanager
def listening(command: Sequence[str | Path], port: int, log: Path) -> Iterator[None]:
    """Run a server until the block ends. The block starts once the server listens on this port of loopback."""
    with (
        log.open("ab") as output,
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output) as process,
    ):

        def is_listening() -> bool:
            assert process.poll() is None, log.read_text("utf-8")
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        try:
            wait_for(f"{command[0]} to listen", is_listening)
            yield
        finally:
            process.kill()
