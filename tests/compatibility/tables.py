"""Records the SDK's tables as an application leaves them after crashes and an outage, with the node they refer to."""

import contextlib
import json
import os
import re
import sqlite3
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from unittest import mock

import pytest
from sqlalchemy import Engine, NullPool, create_engine, text

from tests.compatibility import archives
from tests.compatibility.releases import run_python
from tests.compatibility.wire import Wire
from tests.support.clocks import clock_at
from tests.support.servers import MariaDb, Postgres

# "django" is an SQLite database whose tables Django's migrations created.
DATABASES = ("sqlite", "django", "postgresql", "mariadb")
NEEDS = {"postgresql": [pytest.mark.needs_postgres], "mariadb": [pytest.mark.needs_mariadb]}
STEPS = ("send", "consume", "committed", "uncommitted")
EVENTS_TABLE = "CREATE TABLE events (event VARCHAR(100) NOT NULL)"


@contextlib.contextmanager
def empty_database(name: str, folder: Path, clock: Mapping[str, str] | None = None) -> Iterator[Engine]:
    """Leases, heartbeats and horizons use the database's time, so give its server the `clock` of the node."""
    with contextlib.ExitStack() as stack:
        with mock.patch.dict(os.environ, clock or {}):
            if name == "postgresql":
                url = f"postgresql+psycopg://bank@127.0.0.1:{stack.enter_context(Postgres()).port}/postgres"
            elif name == "mariadb":
                url = f"mysql+pymysql://root@127.0.0.1:{stack.enter_context(MariaDb()).port}/bank"
            else:
                url = f"sqlite:///{folder / name}.db"
        yield create_engine(url, poolclass=NullPool)


def plain_url(engine: Engine) -> str:
    """Return the URL without a driver, as an operator gives it to a command."""
    return str(engine.url.set(drivername=engine.name))


def execute(engine: Engine, statements: list[str]) -> None:
    with contextlib.closing(engine.raw_connection()) as connection:
        for statement in statements:
            connection.cursor().execute(statement)
        connection.commit()


def column(engine: Engine, query: str) -> list:
    with engine.connect() as connection:
        return list(connection.execute(text(query)).scalars())


def migrate(code: Mapping[str, str], name: str, engine: Engine) -> None:
    """Create or update the SDK's tables the way an operator does."""
    if name == "django":
        environment = {**code, "SQLITE_FILE": engine.url.database}
        run_python(environment, "-m", "django", "migrate", "--settings=tests.compatibility.django_settings")
    else:
        printed = run_python(code, "-m", "tallymq.cli", "migrate", name, "-o", "json")
        execute(engine, [each["sql"] for each in json.loads(printed)])


def dump(engine: Engine) -> list[str]:
    """Return statements that recreate the database."""
    url = engine.url
    if engine.name == "sqlite":
        with contextlib.closing(sqlite3.connect(url.database)) as connection:
            return list(connection.iterdump())[1:-1]
    if engine.name == "postgresql":
        command = ["pg_dump", "--inserts", "--no-owner", f"--username={url.username}"]
    else:
        command = ["mariadb-dump", "--no-defaults", "--compact", "--hex-blob", f"--user={url.username}"]
    command += [f"--host={url.host}", f"--port={url.port}", url.database]
    script = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    without_comments = re.sub(r"^(--|/\*|\\|SET ).*\n", "", script, flags=re.MULTILINE)
    return [each.strip() for each in without_comments.split(";\n") if each.strip()]


def record(code: dict[str, str], scratch: Path, output: Path) -> None:
    clock = clock_at(archives.RECORDED_AT)
    environment = code | clock
    with archives.cluster_to_record(scratch, environment, 1) as cluster, contextlib.ExitStack() as stack:
        engines = {name: stack.enter_context(empty_database(name, scratch, clock)) for name in DATABASES}

        def run(step: str, name: str) -> None:
            run_python(environment, "-m", "tests.compatibility.application", step, name, cluster.url, engines[name].url)

        cluster.start()
        for name, engine in engines.items():
            with Wire(cluster) as wire:
                settings = {"retention_ms": archives.CENTURY_MS, "order": "TOPIC_ORDER_KEY"}
                wire.call("CreateTopic", name=name, queue_count=1, settings=settings)
            migrate(environment, name, engine)
            execute(engine, [EVENTS_TABLE])
            for step in STEPS:
                run(step, name)
        assert cluster.nodes[0].stop() == 0
        for name in DATABASES:
            run("outbox", name)
        dumps = {name: dump(engine) for name, engine in engines.items()}
    archives.pack(cluster, {}, dumps, output / "tables.tar.xz")
