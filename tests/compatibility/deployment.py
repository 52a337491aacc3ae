"""A node, a database and an application's processes, all on a clock that is set to the time of the recordings."""

import contextlib
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

from sqlalchemy import Engine

from tests.compatibility import archives, tables
from tests.compatibility.cli import Cli
from tests.compatibility.releases import PROGRAM_S, python_environment, run_python
from tests.support.clocks import clock_at
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

# Whatever a recording leaves pending is due by then, and the node still remembers its decided transactions.
CONTINUED_AFTER = timedelta(minutes=40)
BACKUP = "backup"
_TRACEBACK_FOLDERS = re.compile(r'(?<=File \\")/[^"]*/')


@dataclass
class Deployment:
    """Programs find the node in $TALLY and the database in $DATABASE. $RECORDING makes them leave work unfinished."""

    cluster: Cluster
    engine: Engine
    environment: dict[str, str]
    wrapper: Sequence[str] = ()

    @property
    def cli(self) -> Cli:
        return Cli(self.cluster.nodes[0].client_address)

    @property
    def database_url(self) -> str:
        return tables.plain_url(self.engine)

    @contextlib.contextmanager
    def running(self, *module: str, code: Mapping[str, str] | None = None) -> Iterator[subprocess.Popen]:
        """Run `python -m MODULE ARGUMENTS`, and kill it when the block ends."""
        places = {
            "TALLY": self.cluster.url,
            "TALLYMQ_SERVER": self.cli.server,
            "DATABASE": str(self.engine.url),
            "SQLITE_FILE": self.engine.url.database,
        }
        environment = python_environment({**self.environment, **places, **(code or {})})
        command = [*self.wrapper, sys.executable, "-m", *module]
        with subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL) as process:
            try:
                yield process
            finally:
                process.kill()

    def run(self, *module: str) -> None:
        with self.running(*module) as process:
            assert process.wait(PROGRAM_S) == 0, module

    def column(self, query: str) -> list:
        return tables.column(self.engine, query)

    def events(self) -> list[str]:
        return sorted(self.column("SELECT event FROM events"))

    def wait_for_events(self, *events: str) -> None:
        with contextlib.suppress(TimeoutError):
            wait_for("the events", lambda: set(events) <= set(self.events()), pause_s=0.2)
        missing = set(events) - set(self.events())
        assert not missing, missing

    def wait_until_finished(self, group: str, topic: str) -> None:
        """Wait until the group has finished every visible message of the topic."""

        def is_at_end(shown: dict) -> bool:
            watermarks = [each["floor_offset"] for each in shown["queues"] if each["topic"] == topic]
            return sum(watermarks) == sum(each["next_offset"] for each in self.cli.run(f"topic show {topic}")["queues"])

        self.cli.run(f"group show {group}", until=is_at_end)

    def dead_letters(self, group: str, topic: str) -> list[dict]:
        """Wait for a dead letter, and return all."""
        return self.cli.run(f"dead-letter list {group} {topic}", until=bool)


@contextlib.contextmanager
def _database(name: str, folder: Path, clock: Mapping[str, str]) -> Iterator[Engine]:
    with tables.empty_database(name, folder, clock) as engine:
        if engine.name == "sqlite":
            tables.execute(engine, ["PRAGMA journal_mode=WAL"])
        yield engine


@contextlib.contextmanager
def recorded(code: dict[str, str], database: str, folder: Path, archive: Path) -> Iterator[Deployment]:
    """Set up an empty deployment. When the block ends, kill the node and pack it with a dump of the database.

    A backup in the subfolder BACKUP is packed too.
    """
    clock = clock_at(archives.RECORDED_AT)
    with archives.cluster_to_record(folder, code | clock, 1) as cluster, _database(database, folder, clock) as engine:
        tables.execute(engine, [tables.EVENTS_TABLE])
        yield Deployment(cluster, engine, code | clock | {"RECORDING": "1"}, archives.ANONYMOUS)
        # The relay's notes hold the path of an SQLite file.
        dump = [_TRACEBACK_FOLDERS.sub("", each).replace(str(folder), "/recorded") for each in tables.dump(engine)]
    archives.pack(cluster, {}, {"database": database, "dump": dump}, archive, *folder.glob(BACKUP))


@contextlib.contextmanager
def restored(archive: Path, folder: Path, *, from_backup: bool = False) -> Iterator[Deployment]:
    """Start a recorded deployment with the current code, from its data directory or from its backup."""
    cluster, notes = archives.unpack(archive, folder)
    (node,) = cluster.nodes
    clock = node.environment = clock_at(archives.RECORDED_AT + CONTINUED_AFTER)
    if from_backup:
        shutil.rmtree(node.data)
        run_python(clock, "-m", "tallymq.service", "restore", folder / BACKUP, "--config", node.folder / "node.toml")
    with cluster, _database(notes["database"], folder, clock) as engine:
        tables.execute(engine, notes["dump"])
        archives.start(cluster)
        yield Deployment(cluster, engine, clock)
