"""Go and Python processes of one service share its checks, its inbox and its tools."""

import secrets
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager

import pytest

from tallymq import Tally
from tallymq._db.adapter import adapter_of, drive
from tallymq._db.identity import identify
from tallymq.proto import FORWARD_KEY, FORWARD_TO_LEADER, admin_pb2, admin_pb2_grpc
from tests.support import toolchains
from tests.support.forks import run_cli
from tests.support.servers import MariaDb, PgBouncer
from tests.support.waiting import wait_for
from tests.workloads.transaction_states import decided, is_anything_in_doubt

pytestmark = [pytest.mark.needs_go, pytest.mark.needs_postgres, pytest.mark.needs_mariadb]

RUN_S = 120
PYTHON_SENDER = """
import sys, psycopg, tallymq
nodes, service, url, name = sys.argv[1:]
with tallymq.Tally(f"tally://{nodes}", service=service, database=url) as tally, psycopg.connect(url) as db:
    with tally.transaction(db) as tx:
        tx.publish(service, name.encode(), key="k")
"""
# While a test holds advisory lock 1, a sender waits before its marker. With lock 2, it waits inside its COMMIT.
GATES = """
CREATE OR REPLACE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN PERFORM pg_advisory_lock(TG_ARGV[0]::int), pg_advisory_unlock(TG_ARGV[0]::int); RETURN NEW; END';
CREATE TRIGGER marker BEFORE INSERT ON tallymq_txn FOR EACH ROW WHEN (NEW.state = 1) EXECUTE FUNCTION gate(1);
CREATE CONSTRAINT TRIGGER commit AFTER INSERT ON tallymq_txn INITIALLY DEFERRED FOR EACH ROW WHEN (NEW.state = 1)
    EXECUTE FUNCTION gate(2);
"""


@pytest.fixture(scope="module")
def peer(tmp_path_factory):
    program = str(tmp_path_factory.mktemp("go") / "peer")
    toolchains.go(toolchains.GO_LIBRARY / "integration", "build", "-race", "-tags=libsqlite3", "-o", program, "./peer")
    return program


class Service:
    """A service with a topic of the same name, and a database that both languages use."""

    def __init__(self, peer, cluster, dialect, url, source, db):
        self.name = f"mixed-{secrets.token_hex(4)}"
        self.cluster, self.dialect, self.url, self.db = cluster, dialect, url, db
        self.go = [peer, cluster.addresses, self.name, dialect, source]
        cluster.create_topic(self.name, queue_count=1, order="key")
        db.cursor().execute("CREATE TABLE effect (name VARCHAR(40))")

    def run_go(self, *words):
        subprocess.run([*self.go, *words], check=True, timeout=RUN_S)

    def python(self):
        return Tally(self.cluster.url, service=self.name, database=self.url, compression="zstd")

    def python_receiver(self):
        tally = self.python()

        @tally.consumer(self.name, ordered="key")
        def record(message, db):
            db.cursor().execute(f"INSERT INTO effect VALUES ('{message.body.decode().strip()} in python')")

        return tally

    def cli(self, *words):
        ran = run_cli(*words, "--server", self.cluster.addresses)
        assert ran.returncode == 0, ran.stdout + ran.stderr
        return ran.stdout

    def admin(self, method, request):
        with self.cluster.nodes[0].channel() as channel:
            call = getattr(admin_pb2_grpc.AdminStub(channel), method)
            return call(request, timeout=RUN_S, metadata=[(FORWARD_KEY, FORWARD_TO_LEADER)])

    def column(self, sql):
        with closing(self.db.cursor()) as cursor:
            cursor.execute(sql)
            return [row[0] for row in cursor.fetchall()]

    def wait_until_handled(self, count):
        def is_handled():
            queues = self.admin("GetGroup", admin_pb2.GetGroupRequest(name=self.name)).group.queues
            return [queue.floor_offset for queue in queues] == [count]

        self.cluster.put_groups([self.name])
        wait_for(f"{count} handled messages", is_handled)


@contextmanager
def running(command):
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.terminate()
            try:
                process.wait(RUN_S)
            finally:
                process.kill()


@pytest.fixture
def service(request, peer, cluster, postgres, tmp_path):
    with ExitStack() as stack:
        dialect = request.param.replace("pgbouncer", "postgresql")
        if dialect == "postgresql":
            url = source = postgres.url
            db = postgres.connect()
            db.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
            if request.param == "pgbouncer":
                port = stack.enter_context(PgBouncer(postgres)).port
                source = f"postgresql://bank@127.0.0.1:{port}/postgres?default_query_exec_mode=exec"
        elif dialect == "mysql":
            server = stack.enter_context(MariaDb())
            url, source = f"mysql://root@127.0.0.1:{server.port}/bank", f"root@tcp(127.0.0.1:{server.port})/bank"
            db = server.connect()
        else:
            source = str(tmp_path / "bank.db")
            url, db = f"sqlite:///{source}", sqlite3.connect(source, isolation_level=None)
            db.execute("PRAGMA journal_mode = WAL")
        stack.enter_context(closing(db))
        yield Service(peer, cluster, dialect, url, source, db)


THROUGH_PGBOUNCER = pytest.param("pgbouncer", marks=[pytest.mark.soak, pytest.mark.needs_pgbouncer])


@pytest.mark.parametrize("service", ["postgresql", "mysql", "sqlite", THROUGH_PGBOUNCER], indirect=True)
def test_both_name_the_database_alike_and_share_an_inbox(service):
    service.run_go("send", "a")
    (stored,) = service.admin("Browse", admin_pb2.BrowseRequest(topic=service.name)).deliveries
    record = stored.records.records[0]
    assert drive(adapter_of(service.db), service.db, identify(service.dialect)).stamp == (
        record.database,
        record.database_server,
        record.database_instance,
    )

    with service.python_receiver() as tally:
        assert tally.migrate() == []
        tally.start()
        service.wait_until_handled(1)
    with service.python() as tally:
        tally.publish(service.name, b"b".ljust(2000), key="k")
    # Each language then gets a message that the other has applied.
    service.cli("group", "reset", service.name, service.name, "--to", "earliest", "--yes")
    with running([*service.go, "receive"]):
        service.wait_until_handled(2)
    service.cli("group", "reset", service.name, service.name, "--to", "earliest", "--yes")
    with service.python_receiver() as tally:
        tally.start()
        service.wait_until_handled(2)
    assert service.column("SELECT name FROM effect ORDER BY name") == ["a in python", "b in go"]


@pytest.mark.parametrize("service", [THROUGH_PGBOUNCER], indirect=True)
def test_a_blocked_message_frees_the_poolers_only_connection(service, postgres):
    with service.python() as tally, postgres.connect() as holder:
        tally.migrate()
        blocked = tally.publish(service.name, b"blocked", key="k").id
        holder.execute("BEGIN")
        holder.execute("INSERT INTO tallymq_inbox VALUES (%s, %s, '', 0, 0, 0)", [service.name, blocked])
        with running([*service.go, "receive"]):
            waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'transactionid'"
            wait_for("the wait for the inbox row", lambda: service.column(waiting))
            tally.publish(service.name, b"free", key="other")
            wait_for("the other key", lambda: service.column("SELECT name FROM effect") == ["free in go"])
            holder.execute("ROLLBACK")
            service.wait_until_handled(2)
    assert service.column("SELECT name FROM effect ORDER BY name") == ["blocked in go", "free in go"]


@pytest.mark.parametrize("service", ["postgresql"], indirect=True)
def test_the_relay_and_the_tools_work_for_go(service):
    service.run_go("send", "a")
    service.run_go("enqueue", "b")
    relay = [sys.executable, "-m", "tallymq.cli", "relay", service.url, "--group", service.name]
    with running([*relay, "--server", service.cluster.addresses]), running([*service.go, "receive"]):
        service.wait_until_handled(2)
    assert service.column("SELECT name FROM effect ORDER BY name") == ["a in go", "b in go"]
    assert run_cli("doctor", service.url).returncode == 0
    reconcile = ("reconcile", service.name, service.name, "--inbox", service.url)
    service.cli(*reconcile)
    trace = service.cli("message", "trace", "k", "--topic", service.name, "--from", service.url, "--inbox", service.url)
    assert "Found 2 messages" in trace

    service.db.execute("DELETE FROM tallymq_inbox; DELETE FROM effect")
    service.cli(*reconcile, "--repair")
    with running([*service.go, "receive"]):
        service.wait_until_handled(4)
    assert service.column("SELECT name FROM effect ORDER BY name") == ["a in go", "b in go"]


@pytest.mark.parametrize("service", ["postgresql"], indirect=True)
@pytest.mark.parametrize("sender", ["go", "python"])
def test_each_answers_the_checks_of_the_others_dead_senders(service, postgres, sender):
    with service.python() as tally:
        tally.migrate()
    service.db.execute(GATES)
    in_python = [sys.executable, "-c", PYTHON_SENDER, service.cluster.addresses, service.name, service.url]
    blocked = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'advisory'"
    command = [*service.go, "send"] if sender == "go" else in_python
    with ExitStack() as stack:
        gate, senders = stack.enter_context(postgres.connect()), []
        for lock, name in ((2, "committed"), (1, "aborted")):
            gate.execute("SELECT pg_advisory_lock(%s)", [lock])
            senders.append(stack.enter_context(running([*command, name])))
            wait_for("the sender to reach its gate", lambda: len(service.column(blocked)) == len(senders))
        for process in senders:
            process.kill()
    assert decided(service.cluster, in_doubt=True).total() == 2

    with service.python_receiver() if sender == "go" else running([*service.go, "receive"]) as other:
        if sender == "go":
            other.start()
        wait_for("both checks", lambda: not is_anything_in_doubt(service.cluster))
        wait_for("the effect", lambda: service.column("SELECT name FROM effect"))
        wait_for("only the fence to be left", lambda: service.column("SELECT state FROM tallymq_txn") == [2])
    assert service.column("SELECT name FROM effect") == [f"committed in {'python' if sender == 'go' else 'go'}"]
