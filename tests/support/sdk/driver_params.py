"""Adapters and databases as parameters of tests, with the marks that they need. Nothing here imports a driver."""

import pytest

from tests.support.sdk.drivers import driver_of


def marks_for(needs):
    return [getattr(pytest.mark, f"needs_{need}") for need in needs]


def adapter_params(*names):
    return [pytest.param(name, marks=marks_for(driver_of(name).needs)) for name in names]


SQLITE_ADAPTERS = ["sqlite3", "aiosqlite", "sqlalchemy-session-pysqlite", "sqlalchemy-asyncsession-aiosqlite"]
POSTGRESQL_ADAPTERS = [
    "psycopg",
    "psycopg2",
    "psycopg-async",
    "psycopg-async-pool",
    "asyncpg",
    "asyncpg-pool",
    "sqlalchemy-session-psycopg",
    "sqlalchemy-async-psycopg",
    "sqlalchemy-asyncsession-psycopg",
    "sqlalchemy-asyncsession-asyncpg",
]
MYSQL_ADAPTERS = [
    "pymysql",
    "aiomysql",
    "aiomysql-pool",
    "sqlalchemy-session-pymysql",
    "sqlalchemy-asyncsession-aiomysql",
]
USUAL_ADAPTERS = adapter_params(*SQLITE_ADAPTERS, *POSTGRESQL_ADAPTERS, *MYSQL_ADAPTERS)
"""Those of the fixture `kit`, unless a file chooses others with `kit_fixture`."""
ALL_ADAPTERS = [*USUAL_ADAPTERS, *adapter_params("sqlalchemy-session-psycopg2", "mysqlclient")]
ONE_EACH = adapter_params("sqlite3", "psycopg", "pymysql")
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
ASYNC_CHECKERS = adapter_params(
    "aiosqlite",
    "psycopg-async",
    "asyncpg",
    "aiomysql",
    "sqlalchemy-asyncsession-aiosqlite",
    "sqlalchemy-async-psycopg",
    "sqlalchemy-asyncsession-asyncpg",
    "sqlalchemy-asyncsession-aiomysql",
)
"""The adapters whose connection factories and engines a checker must await."""


def kit_fixture(names):
    """Return a fixture that gives a `Kit` of each of these adapters, on a new bank."""

    @pytest.fixture(params=names)
    async def kit(request, tmp_path):
        from tests.support.sdk import adapters

        made = await adapters.make(request.param, adapters.bank_of(request, tmp_path, request.param))
        yield made
        await made.close()

    return kit
