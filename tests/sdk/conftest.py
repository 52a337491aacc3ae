"""Fixtures: a real node shared by a file's tests, a topic per test, and SQLite bank databases."""

import os
import secrets
import sqlite3
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tallymq._transactions import markers
from tallymq.databases.schema import statements
from tallymq.memory import Broker
from tests.support.nodes import QUICK_CHECKS, Cluster
from tests.support.servers import MariaDb, MySql, Postgres
from tests.support.tcp_proxy import TcpProxy

Bank = Callable[[str], Path]


@pytest.fixture(autouse=True)
def without_certificate_bundle(request: pytest.FixtureRequest) -> Iterator[None]:
    """PyMySQL would parse the system's certificates for each connection, which takes longer than many a test."""
    with pytest.MonkeyPatch.context() as patch:
        if request.node.get_closest_marker("needs_mariadb") or request.node.get_closest_marker("needs_mysql"):
            patch.setenv("SSL_CERT_FILE", os.devnull)
        yield


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """One node with short waits before and between checks."""
    settings = {"check_after_ms": 1_000, "orphan_after_ms": 500}
    with Cluster.create(tmp_path_factory.mktemp("node"), node_count=1, settings=settings) as made:
        made.nodes[0].program = QUICK_CHECKS
        made.start()
        yield made


@pytest.fixture
def proxy(cluster: Cluster) -> Iterator[TcpProxy]:
    """A proxy in front of the node. A client of a single node keeps using the address that it was given."""
    with TcpProxy(cluster.nodes[0].client_address) as made:
        yield made


@pytest.fixture
def quick_marker_deletion(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make clients delete confirmed markers almost at once, instead of every ten seconds."""
    monkeypatch.setattr(markers, "PAUSE_S", 0.1)


@pytest.fixture
def topic(cluster: Cluster) -> str:
    """A topic of four queues that no other test uses."""
    name = f"t-{secrets.token_hex(6)}"
    cluster.create_topic(name)
    return name


@pytest.fixture(scope="module")
def postgres() -> Iterator[Postgres]:
    """One PostgreSQL server per test file."""
    with Postgres() as server:
        yield server


@pytest.fixture(scope="module")
def mariadb() -> Iterator[MariaDb]:
    """One MariaDB server per test file, or MySQL in its place."""
    with MySql() if os.environ.get("TEST_ON_MYSQL") else MariaDb() as server:
        yield server


@pytest.fixture
def bank(tmp_path: Path) -> Bank:
    """Return a factory of databases with the SDK's tables and one account with a balance of 1,000."""

    def make(name: str) -> Path:
        path = tmp_path / f"{name}.db"
        with sqlite3.connect(path) as connection:
            connection.execute("PRAGMA journal_mode=WAL")
            for sql in statements("sqlite"):
                connection.execute(sql)
            connection.execute("CREATE TABLE account (id TEXT PRIMARY KEY, balance INTEGER NOT NULL)")
            connection.execute("INSERT INTO account VALUES ('it', 1000)")
        connection.close()
        return path

    return make


def ask(path: Path, sql: str) -> list[tuple[object, ...]]:
    """Run a query and return its rows."""
    connection = sqlite3.connect(path, timeout=30)
    try:
        return connection.execute(sql).fetchall()
    finally:
        connection.close()


def balance(path: Path) -> int:
    """Return the account's balance."""
    return int(str(ask(path, "SELECT balance FROM account")[0][0]))


@pytest.fixture
def place() -> Iterator[Broker]:
    """An in-memory broker."""
    with Broker() as made:
        yield made


@pytest.fixture
def path(bank: Bank) -> Path:
    """Li Lei's bank."""
    return bank("lilei")


@pytest.fixture
def unlogged_call_sites(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the warnings that are logged once for each line appear again, as in a new process."""
    monkeypatch.setattr("tallymq._base.call_sites._logged", set())
