"""A database with a replica behind one address, which a test can restart and fail over."""

import os
import signal
from contextlib import ExitStack, closing, suppress

import psycopg
import pymysql

from tests.support.servers import MySql, PgBouncer, Postgres, Server
from tests.support.waiting import wait_for

DRIVER_ERRORS = (psycopg.Error, pymysql.Error)


def ask(server, sql):
    """Run one statement on a new autocommit connection, and return its rows."""
    with closing(server.connect()) as connection, connection.cursor() as cursor:
        cursor.execute(sql)
        return list(cursor.fetchall()) if cursor.description else []


class _Crashing(Postgres):
    """PostgreSQL that takes its children with it. With `primary`, it is a streaming replica."""

    def __init__(self, primary=None):
        super().__init__()
        self._primary = primary

    def set_up(self):
        if self._primary is None:
            super().set_up()
            return
        options = ["-d", self._primary.url, "--write-recovery-conf", "--checkpoint=fast", "--no-sync"]
        self.run([self.program("pg_basebackup"), "-D", str(self.folder / "data"), *options])

    def command(self):
        return [*super().command(), "--fsync=off", "--wal_retrieve_retry_interval=100ms", "--wal_keep_size=128MB"]

    def kill(self):
        if self._process is not None and self._process.poll() is None:
            self._process.send_signal(signal.SIGQUIT)
            self._process.wait()


class _Pooler(PgBouncer):
    def set_up(self):
        super().set_up()
        with (self.folder / "pgbouncer.ini").open("a") as settings:
            settings.write("default_pool_size = 20\nserver_login_retry = 0.2\n")

    def point_at(self, postgres):
        self._postgres = postgres
        self.set_up()
        os.kill(self.pid, signal.SIGHUP)


def restart(server: Server):
    """Crash a server if it runs, and start it."""
    server.kill()
    server.start()
    server.wait_ready()


class PostgresPair:
    """A primary and a streaming replica behind PgBouncer in transaction mode. `stack` stops them."""

    dialect = "postgresql"

    def __init__(self, stack: ExitStack, *, is_synchronous: bool):
        self.primary = stack.enter_context(_Crashing())
        self.replica = stack.enter_context(_Crashing(self.primary))
        self._pooler = stack.enter_context(_Pooler(self.primary))
        self.url = f"postgresql://bank@127.0.0.1:{self._pooler.port}/postgres"
        if is_synchronous:
            ask(self.primary, "ALTER SYSTEM SET synchronous_standby_names = '*'")
            restart(self.primary)

    def connect(self):
        return psycopg.connect(self.url, autocommit=True, prepare_threshold=None)

    def waiting_commits(self, table=""):
        """Count the commits that wait for the replica: all, or those that have used a table."""
        uses = f" AND pid IN (SELECT pid FROM pg_locks WHERE relation = to_regclass('{table}'))" if table else ""
        return len(ask(self.primary, f"SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'{uses}"))

    def cut_off_replica(self):
        self.replica.kill()

    def reconnect_replica(self):
        restart(self.replica)

    def fail_over(self):
        """Lose the primary, and promote the replica with what it has."""
        self.primary.kill()
        restart(self.replica)
        assert ask(self.replica, "SELECT pg_promote()") == [(True,)]
        self.primary = self.replica
        self._pooler.point_at(self.primary)
        wait_for("PgBouncer to follow", lambda: try_to_ask(self, "SELECT 1"))


class MySqlPair:
    """Like `PostgresPair`, with semi-synchronous replication. The promoted replica takes over the primary's port."""

    dialect = "mysql"

    def __init__(self, stack: ExitStack, *, is_synchronous: bool):
        both = ["--gtid-mode=ON", "--enforce-gtid-consistency", "--skip-replica-start", "--relay-log=relay"]
        source = ["--plugin-load-add=semisync_source.so", "--rpl-semi-sync-source-timeout=3600000"]
        source += [f"--rpl-semi-sync-source-enabled={is_synchronous:d}"]
        replica = ["--plugin-load-add=semisync_replica.so", "--rpl-semi-sync-replica-enabled=1"]
        self.primary = stack.enter_context(MySql("--server-id=1", *both, *source))
        self.replica = stack.enter_context(MySql("--server-id=2", *both, *replica))
        self.url = f"mysql://root@127.0.0.1:{self.primary.port}/bank"
        place = f"SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {self.primary.port}, SOURCE_USER = 'root'"
        retries = "SOURCE_CONNECT_RETRY = 1, SOURCE_RETRY_COUNT = 1000"
        ask(self.replica, f"CHANGE REPLICATION SOURCE TO {place}, {retries}, SOURCE_AUTO_POSITION = 1")
        self.reconnect_replica()

    def connect(self):
        return self.primary.connect()

    def waiting_commits(self, _table=""):
        # Only the first waits for the replica, and the others for that one.
        states = "state LIKE '%semi-sync ACK%' OR state = 'waiting for handler commit'"
        return len(ask(self.primary, f"SELECT id FROM information_schema.processlist WHERE time > 1 AND ({states})"))

    def cut_off_replica(self):
        ask(self.replica, "STOP REPLICA IO_THREAD")

    def reconnect_replica(self):
        ask(self.replica, "START REPLICA")

    def fail_over(self):
        """Lose the primary, and promote the replica with what it has."""
        self.primary.kill()
        status = "performance_schema.replication_connection_status"
        ((received,),) = ask(self.replica, f"SELECT received_transaction_set FROM {status}")
        assert ask(self.replica, f"SELECT WAIT_FOR_EXECUTED_GTID_SET('{received}', 60)") == [(0,)]
        self.replica.port, self.primary = self.primary.port, self.replica
        restart(self.primary)


def try_to_ask(server, sql):
    """Like `ask`, and return no rows for an error."""
    with suppress(*DRIVER_ERRORS):
        return ask(server, sql)
    return []
