"""Adapters and databases as parameters of tests, with the marks that they need. Nothing here imports a driver."""

import pytest

from tests.support.sdk import drivers

USUAL_ADAPTERS = [
    *drivers.SQLITE,
    *(pytest.param(name, marks=pytest.mark.needs_postgres) for name in drivers.POSTGRESQL),
    *(pytest.param(name, marks=pytest.mark.needs_mariadb) for name in drivers.MYSQL),
]
ALL_ADAPTERS = [
    *USUAL_ADAPTERS,
    pytest.param("sqlalchemy-session-psycopg2", marks=pytest.mark.needs_postgres),
    pytest.param("mysqlclient", marks=[pytest.mark.needs_mariadb, pytest.mark.needs_mysqlclient]),
]
ONE_EACH = [
    "sqlite3",
    pytest.param("psycopg", marks=pytest.mark.needs_postgres),
    pytest.param("pymysql", marks=pytest.mark.needs_mariadb),
]
"""One adapter per database, for tests that do not depend on the driver."""
POSTGRES = pytest.param("postgresql", marks=pytest.mark.needs_postgres)
MARIADB = pytest.param("mysql", marks=pytest.mark.needs_mariadb)
BY_URL = {
    "sqlite": (),
    "postgresql": pytest.mark.needs_postgres,
    "mysql": pytest.mark.needs_mariadb,
    "sqlalchemy-sqlite": (),
    "sqlalchemy-postgresql": pytest.mark.needs_postgres,
    "sqlalchemy-mysql": pytest.mark.needs_mariadb,
}
ASYNC = {
    "aiosqlite": (),
    "psycopg-async": pytest.mark.needs_postgres,
    "asyncpg": pytest.mark.needs_postgres,
    "aiomysql": pytest.mark.needs_mariadb,
    "sqlalchemy-asyncsession-aiosqlite": (),
    "sqlalchemy-async-psycopg": pytest.mark.needs_postgres,
    "sqlalchemy-asyncsession-asyncpg": pytest.mark.needs_postgres,
    "sqlalchemy-asyncsession-aiomysql": pytest.mark.needs_mariadb,
}
"""Connection factories and engines, as made by tests/support/sdk/adapters.py."""


def kit_fixture(names):
    """Return a fixture that gives a `Kit` of each of these adapters, on a new bank."""

    @pytest.fixture(params=names)
    async def kit(request, tmp_path):
        from tests.support.sdk import adapters

        made = await adapters.make(request.param, adapters.bank_of(request, tmp_path, request.param))
        yield made
        await made.close()

    return kit
