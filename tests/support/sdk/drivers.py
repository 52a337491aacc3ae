"""The one table of the database drivers that the client supports. Nothing here imports a driver or the client.

The adapters, the catalogue and the matrix take their drivers from it, and add only how they use each.
"""

from dataclasses import dataclass

SERVERS = {"postgresql": "postgres", "mysql": "mariadb"}
"""The fixture that starts each dialect's server. SQLite needs none."""


@dataclass(frozen=True)
class Driver:
    name: str
    dialect: str
    module: str
    sqlalchemy: str
    """Its name in a URL of SQLAlchemy."""
    is_async: bool = False

    @property
    def needs(self) -> tuple[str, ...]:
        """What its tests need, as in the marks `needs_...`."""
        server = (SERVERS[self.dialect],) if self.dialect in SERVERS else ()
        return (*server, "mysqlclient") if self.name == "mysqlclient" else server


DRIVERS = {
    each.name: each
    for each in (
        Driver("sqlite3", "sqlite", module="sqlite3", sqlalchemy="pysqlite"),
        Driver("aiosqlite", "sqlite", module="aiosqlite", sqlalchemy="aiosqlite", is_async=True),
        Driver("psycopg", "postgresql", module="psycopg", sqlalchemy="psycopg"),
        Driver("psycopg-async", "postgresql", module="psycopg", sqlalchemy="psycopg", is_async=True),
        Driver("psycopg2", "postgresql", module="psycopg2", sqlalchemy="psycopg2"),
        Driver("asyncpg", "postgresql", module="asyncpg", sqlalchemy="asyncpg", is_async=True),
        Driver("pymysql", "mysql", module="pymysql", sqlalchemy="pymysql"),
        Driver("mysqlclient", "mysql", module="MySQLdb", sqlalchemy="mysqldb"),
        Driver("aiomysql", "mysql", module="aiomysql", sqlalchemy="aiomysql", is_async=True),
    )
}


def driver_of(adapter: str) -> Driver:
    """Return the driver of an adapter, which is named DRIVER, DRIVER-pool or sqlalchemy-WAY-DRIVER."""
    if not adapter.startswith("sqlalchemy-"):
        return DRIVERS[adapter.removesuffix("-pool")]
    _, way, name = adapter.split("-")
    (driver,) = (each for each in DRIVERS.values() if (each.sqlalchemy, each.is_async) == (name, "async" in way))
    return driver
