"""The servers of the two-bank workloads: three nodes, PostgreSQL and MariaDB."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from tests.support.nodes import Cluster
from tests.support.servers import MariaDb, Postgres

# Use short timers, because the runs have many crashes to recover from.
SETTINGS = {"check_after_ms": 2000, "orphan_after_ms": 1000, "free_bytes_min": 67_108_864}
SHOWN = 5_000
"""The number of characters of the banks' output to print when a run fails."""


@dataclass(frozen=True)
class BetweenBanks:
    """The running servers. `log` receives the output of the banks' programs."""

    cluster: Cluster
    postgres: Postgres
    mariadb: MariaDb
    log: IO[bytes]


@contextmanager
def between_banks(folder: Path) -> Iterator[BetweenBanks]:
    """Start all servers. If the run fails, print the end of the programs' output."""
    said = folder / "programs.txt"
    with (
        Cluster.create(folder / "cluster", settings=SETTINGS) as cluster,
        Postgres() as postgres,
        MariaDb() as mariadb,
        said.open("ab") as log,
    ):
        cluster.start()
        try:
            yield BetweenBanks(cluster, postgres, mariadb, log)
        except BaseException:
            print(said.read_text(encoding="utf-8", errors="replace")[-SHOWN:])
            raise
