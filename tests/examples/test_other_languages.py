"""What the conformance suite leaves out: the Node.js bank behind a proxy, beside Python, and with its ORMs."""

import os
import shutil
import subprocess
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tallymq import Tally
from tallymq._base.records import numbered, outgoing
from tallymq._db import steps
from tallymq._db.adapter import adapter_of, drive
from tallymq._outbox import rows as outbox
from tallymq.databases import schema
from tallymq.proto import FORWARD_KEY, FORWARD_TO_LEADER, admin_pb2, admin_pb2_grpc
from tests.support import toolchains
from tests.support.haproxy import round_robin
from tests.support.nodes import Cluster
from tests.support.replicas import PostgresPair
from tests.support.servers import Postgres
from tests.support.toolchains import NODE_EXAMPLE
from tests.support.waiting import wait_for
from tests.workloads.transaction_states import is_anything_in_doubt

pytestmark = [pytest.mark.needs_postgres, pytest.mark.needs_haproxy, pytest.mark.needs_npm]

RUN_S = 120
# A transaction that has changed an account waits inside its COMMIT while a test holds the advisory lock.
COMMIT_GATE = """
CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NULL; END';
CREATE CONSTRAINT TRIGGER gate AFTER UPDATE ON account INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION gate();
"""
BEFORE_THE_UPDATE = "SELECT FROM account FOR UPDATE"
IN_THE_COMMIT = "SELECT pg_advisory_xact_lock(1)"


def administer(cluster, method, request):
    with cluster.nodes[0].channel() as channel:
        call = getattr(admin_pb2_grpc.AdminStub(channel), method)
        return call(request, timeout=RUN_S, metadata=[(FORWARD_KEY, FORWARD_TO_LEADER)])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    settings = {"check_after_ms": 3000, "orphan_after_ms": 500, "balance_interval_ms": 500}
    with Cluster.create(tmp_path_factory.mktemp("nodes"), settings=settings) as made:
        made.start()
        made.wait_balanced()
        made.create_topic("transfers", order="key")
        quick = admin_pb2.GroupSettings(attempts_max=1000, lease_ms=2000, backoff_ms_min=100, backoff_ms_max=100)
        administer(made, "PutGroup", admin_pb2.PutGroupRequest(name="bank-b", settings=quick))
        yield made


@pytest.fixture(scope="module")
def proxy(cluster, tmp_path_factory):
    with round_robin(tmp_path_factory.mktemp("proxy"), cluster.nodes) as made:
        yield made


@pytest.fixture(scope="module")
def postgres():
    with Postgres() as server:
        yield server


class Program:
    """A running example, with its output in a file."""

    def __init__(self, process: subprocess.Popen, output: Path):
        self.process = process
        self._output = output

    @property
    def output(self) -> str:
        return self._output.read_text("utf-8")

    def wait_to_print(self, text: str) -> None:
        wait_for(f"{text!r} from {self.process.args[-1]}", lambda: text in self.output)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class Bank:
    """Runs the example and inspects its database."""

    def __init__(self, cluster, address, postgres, folder, stack):
        self._cluster = cluster
        self._postgres = postgres
        self._folder = folder
        self._stack = stack
        self._environment = os.environ | {"TALLYMQ_SERVER": address, "DATABASE_URL": postgres.url}
        self.db = stack.enter_context(postgres.connect())
        self.db.execute("DROP SCHEMA IF EXISTS public, tallymq CASCADE; CREATE SCHEMA public")
        accounts = (toolchains.EXAMPLES / "accounts.sql").read_text("utf-8")
        for sql in (*schema.statements("postgresql"), accounts, COMMIT_GATE):
            self.db.execute(sql)
        self.programs = []

    def start(self, *arguments: str, **variables: str) -> Program:
        output = self._folder / f"{len(self.programs)}-{arguments[0]}.txt"
        with output.open("wb") as file:
            process = subprocess.Popen(
                [*toolchains.build_node(), *arguments],
                env=self._environment | variables,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
            )
        self.programs.append(Program(process, output))
        self._stack.callback(self.programs[-1].kill)
        return self.programs[-1]

    def send(self, amount: int) -> Program:
        return self.start("send", "lilei", "hanmeimei", str(amount))

    def python(self, **options) -> Tally:
        """Return an SDK client of the same producer group and database."""
        return Tally(self._cluster.url, group="bank-a", checker=self._postgres.url, inbox=self._postgres.url, **options)

    def column(self, sql: str) -> list:
        return [row[0] for row in self.db.execute(sql)]

    def send_and_die_in_the_commit(self, amount: int) -> None:
        with self._postgres.connect() as connection, connection.transaction():
            connection.execute(IN_THE_COMMIT)
            sender = self.send(amount)
            wait_for("the COMMIT", lambda: self.column("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'advisory'"))
            sender.kill()

    def is_in_doubt(self) -> bool:
        return is_anything_in_doubt(self._cluster)

    def wait_until_decided(self) -> None:
        wait_for("nothing in doubt", lambda: not self.is_in_doubt())

    def expect_in_the_end(self, lilei: int, hanmeimei: int) -> None:
        """Wait until every message is decided and acknowledged, then compare the balances."""
        self.wait_until_decided()
        wait_for("every message to be acknowledged", self._is_drained)
        assert self.column("SELECT balance FROM account ORDER BY id DESC") == [lilei, hanmeimei]

    def _is_drained(self) -> bool:
        queues = administer(self._cluster, "GetGroup", admin_pb2.GetGroupRequest(name="bank-b")).group.queues
        return len(queues) == 4 and all(queue.floor_offset == queue.end_offset for queue in queues)


@pytest.fixture
def bank(cluster, proxy, postgres, tmp_path):
    with ExitStack() as stack:
        made = Bank(cluster, proxy.address, postgres, tmp_path, stack)
        yield made
        for program in made.programs:
            print(program.process.args[-4:], program.output, sep="\n")


def test_a_transfer_arrives_after_a_failed_attempt_and_an_overdraft_is_rolled_back(bank):
    bank.db.execute("DELETE FROM account WHERE id = 'hanmeimei'")
    sent, overdraft = bank.send(100), bank.send(5000)
    bank.start("receive")
    assert (sent.process.wait(RUN_S), overdraft.process.wait(RUN_S)) == (0, 1)
    wait_for("the failed attempt's fencing token", lambda: bank.column("SELECT token FROM tallymq_turn"))
    bank.db.execute("INSERT INTO account VALUES ('hanmeimei', 1000)")
    bank.expect_in_the_end(900, 1100)
    assert schema.COMMITTED not in bank.column("SELECT state FROM tallymq_txn")


def test_the_example_is_linted_and_its_lock_file_names_no_registry():
    toolchains.build_node()
    toolchains.run(NODE_EXAMPLE, "npm", "run", "lint")
    assert '"resolved"' not in (NODE_EXAMPLE / "package-lock.json").read_text("utf-8")


def test_the_build_refuses_a_query_without_await(tmp_path):
    toolchains.build_node()
    toolchains.build_node("build:orms")
    for name in ("package.json", "tsconfig.json", ".oxlintrc.json"):
        shutil.copy(NODE_EXAMPLE / name, tmp_path)
    (tmp_path / "node_modules").symlink_to(NODE_EXAMPLE / "node_modules")
    shutil.copytree(NODE_EXAMPLE / "orms/generated", tmp_path / "src/generated")
    head = [
        'import type { NodePgDatabase } from "drizzle-orm/node-postgres";',
        'import type { PgTable } from "drizzle-orm/pg-core";',
        'import type { Prisma } from "./generated/client.js";',
        "declare const drizzle: NodePgDatabase, table: PgTable, prisma: Prisma.TransactionClient;",
    ]
    mistakes = [
        form.format(query)
        for query in ("drizzle.delete(table)", "prisma.account.deleteMany()")
        for form in ("{};", "void {};", "[1].forEach(async () => await {});", "await [1].map(() => {});")
    ]
    (tmp_path / "src/mistakes.ts").write_text("\n".join(head + mistakes), "utf-8")
    with pytest.raises(RuntimeError) as refusal:
        toolchains.run(tmp_path, "npm", "run", "--ignore-scripts", "build", "--", "--format=unix")
    for line, mistake in enumerate(mistakes, len(head) + 1):
        assert f"mistakes.ts:{line}:" in str(refusal.value), mistake


def test_drizzle_and_prisma_work_and_cannot_leave_the_transaction(bank, cluster, postgres):
    toolchains.build_node()
    toolchains.build_node("build:orms")
    # The tables are where docs/tables.md puts them for these ORMs.
    bank.db.execute("CREATE SCHEMA tallymq; ALTER DATABASE postgres SET search_path = public, tallymq")
    for table in schema.table_names():
        bank.db.execute(f"ALTER TABLE {table} SET SCHEMA tallymq")
    cluster.create_topic("credits")
    cluster.create_topic("unread")
    cluster.create_topic("stuck", order="key")
    quick = admin_pb2.GroupSettings(backoff_ms_min=10, backoff_ms_max=10)
    administer(cluster, "PutGroup", admin_pb2.PutGroupRequest(name="orms", settings=quick))
    settings = {"TALLYMQ_SERVER": cluster.addresses, "DATABASE_URL": postgres.url}
    toolchains.run(NODE_EXAMPLE, "node", "dist/orms/orms.test.js", **settings)
    debited, credited = bank.column("SELECT balance - 1000 FROM account ORDER BY id DESC")
    assert -debited == credited > 0


def test_python_answers_for_the_example_and_honours_its_inbox_row(bank):
    began = datetime.now(UTC)
    bank.send_and_die_in_the_commit(100)
    with bank.python() as tally:
        tally.start()
        bank.wait_until_decided()
    receiver = bank.start("receive")
    bank.expect_in_the_end(900, 1100)
    receiver.process.terminate()
    assert receiver.process.wait(RUN_S) == 0
    handled = []
    with bank.python() as tally:
        tally.admin.reset_group("bank-b", "transfers", to=began)
        tally.consumer("transfers", group="bank-b", ordered="key")(lambda message, _db: handled.append(message))
        tally.start()
        bank.expect_in_the_end(900, 1100)
    assert handled == []


def test_the_example_answers_for_python_and_honours_its_key_locks_and_outbox_ids(bank):
    transfer = {"to": "hanmeimei", "amount": 100}
    with bank.python(fallback="outbox") as tally:
        tally.consumer("transfers", group="bank-b", ordered="key")(lambda _message, _db: None)
        tally.start()
        tally.publish("transfers", transfer, key="hanmeimei")
        bank.expect_in_the_end(1000, 1000)
    # Pretend that the Python consumer has handled a much later delivery of the key.
    bank.db.execute("UPDATE tallymq_turn SET token = token * 2")

    # An outbox that lost its progress sends one message twice.
    twice = [numbered(outgoing("transfers", transfer, key="hanmeimei"))] * 2
    drive(adapter_of(bank.db), bank.db, outbox.defer("bank-a", twice))
    with bank.python(fallback="outbox") as tally:
        tally.start()
        wait_for("an empty outbox", lambda: not bank.column("SELECT row_id FROM tallymq_outbox"))
    with bank.python() as tally:
        committed, _unmarked = (tally.prepare("transfers", transfer | {"amount": n}, key="hanmeimei") for n in (1, 20))
        drive(adapter_of(bank.db), bank.db, steps.write_markers([committed.id]))

    bank.start("check")
    bank.start("receive").wait_to_print("stale delivery")
    assert bank.column("SELECT balance FROM account") == [1000, 1000]
    bank.db.execute("DELETE FROM tallymq_turn")
    bank.expect_in_the_end(1000, 1101)


@pytest.mark.soak
def test_a_receiver_does_not_take_a_hidden_horizon_for_none(bank, postgres):
    bank.db.execute("CREATE ROLE clerk LOGIN IN ROLE pg_read_all_data, pg_write_all_data")
    bank.db.execute("ALTER TABLE tallymq_pruned ENABLE ROW LEVEL SECURITY")
    bank.send(1)
    url = f"postgresql://clerk@127.0.0.1:{postgres.port}/postgres"
    bank.start("receive", DATABASE_URL=url).wait_to_print("row-level security")
    bank.db.execute("ALTER TABLE tallymq_pruned DISABLE ROW LEVEL SECURITY")
    bank.expect_in_the_end(999, 1001)


@pytest.mark.soak
@pytest.mark.needs_pgbouncer
def test_a_duplicate_and_a_check_wait_for_the_synchronous_replica(cluster, tmp_path):
    began = datetime.now(UTC)
    with ExitStack() as stack:
        pair = PostgresPair(stack, is_synchronous=True)
        bank = Bank(cluster, cluster.addresses, pair.primary, tmp_path, stack)
        admin = stack.enter_context(Tally(cluster.url)).admin
        bank.start("receive")
        assert bank.send(1).process.wait(RUN_S) == 0
        bank.expect_in_the_end(999, 1001)
        bank.send_and_die_in_the_commit(10)
        wait_for("the marker", lambda: schema.COMMITTED in bank.column("SELECT state FROM tallymq_txn"))
        pair.cut_off_replica()
        admin.reset_group("bank-b", "transfers", to=began)
        bank.start("check")
        wait_for("both commits", lambda: pair.waiting_commits("tallymq_inbox") and pair.waiting_commits("tallymq_txn"))
        assert admin.describe_group("bank-b").lag == 1
        assert bank.is_in_doubt()
        pair.reconnect_replica()
        bank.expect_in_the_end(989, 1011)


def test_the_tour_uses_the_whole_api_through_the_proxy(cluster, tmp_path):
    toolchains.build_node()
    cluster.create_topic("orders")
    with round_robin(tmp_path, cluster.nodes) as proxy:
        printed = toolchains.run(NODE_EXAMPLE, "node", "dist/src/tour.js", TALLYMQ_SERVER=proxy.address).splitlines()
        assert printed[:2] == ["committed lamp", "answered the check of desk"]
        assert sorted(printed[2:]) == ["received desk", "received lamp"]
        wait_for("the proxy to end the cancelled stream", lambda: any("Checks" in name for _, name in proxy.calls()))
        assert {node for node, _method in proxy.calls()} == {node.name for node in cluster.nodes}
