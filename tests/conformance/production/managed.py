"""What the operator of a managed database does: limit an account, change its password, and demote a server."""

from collections.abc import Iterator
from contextlib import contextmanager

from tests.conformance.database import POSTGRESQL, Database
from tests.conformance.rig import Rig
from tests.support.servers import Postgres, Server


def create_account(database: Database, connections: int = 100) -> None:
    """Give the client an account of its own. No limit applies to an administrator."""
    user = database.name
    if database.dialect is POSTGRESQL:
        database.run(f"CREATE ROLE {user} LOGIN CONNECTION LIMIT {connections}")
        database.run(f"GRANT ALL ON ALL TABLES IN SCHEMA public TO {user}")
        database.run(f"GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO {user}")
    else:
        database.run(f"CREATE USER {user} WITH MAX_USER_CONNECTIONS {connections}")
        database.run(f"GRANT ALL ON {database.name}.* TO {user}")
    database.user = user


@contextmanager
def rotated_password(database: Database) -> Iterator[None]:
    """Refuse the client's logins. PostgreSQL trusts loopback and would ignore a password, so it locks the account."""
    is_postgresql = database.dialect is POSTGRESQL
    database.run(f"ALTER USER {database.user} " + ("NOLOGIN" if is_postgresql else "IDENTIFIED BY 'rotated'"))
    yield
    database.run(f"ALTER USER {database.user} " + ("LOGIN" if is_postgresql else "IDENTIFIED BY ''"))


class Standby(Postgres):
    """A streaming replica."""

    def __init__(self, primary: Server) -> None:
        super().__init__()
        self._primary = primary

    def set_up(self) -> None:
        source = ["--host=127.0.0.1", f"--port={self._primary.port}", "--username=bank"]
        options = ["--checkpoint=fast", "--no-sync", "--no-manifest", "--write-recovery-conf"]
        self.run([self.program("pg_basebackup"), f"--pgdata={self.folder / 'data'}", *source, *options])


@contextmanager
def old_primary(database: Database) -> Iterator[str]:
    """Yield the address of a read-only server that has the database's tables and the client's account."""
    if database.dialect is POSTGRESQL:
        with Standby(database.server) as standby:
            yield f"127.0.0.1:{standby.port}"
        return
    with database.dialect.server() as server, Database(database.dialect, server, database.name) as copy:
        create_account(copy)
        copy.run("SET GLOBAL read_only = ON")
        yield f"127.0.0.1:{server.port}"


@contextmanager
def read_only_spell(rig: Rig) -> Iterator[None]:
    """Let the primary refuse writes, as a provider does when its disk is full. The client's connections are cut."""
    database = rig.database
    proxy = rig.database_link.proxy
    if database.dialect is POSTGRESQL:
        database.run(f"ALTER DATABASE {database.name} SET default_transaction_read_only = on")
        proxy.cut()
        yield
        database.run(f"ALTER DATABASE {database.name} RESET default_transaction_read_only")
    else:
        # MySQL's setting is global, and other scenarios share the server.
        with old_primary(database) as address:
            proxy.lead_to(address)
            proxy.cut()
            yield
        proxy.lead_to(f"127.0.0.1:{database.server.port}")
    proxy.cut()
