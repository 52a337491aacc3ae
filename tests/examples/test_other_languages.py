"""The Java and Node.js examples keep the contract, on PostgreSQL and three nodes behind a round-robin proxy."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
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
from tests.support.servers import Postgres
from tests.support.waiting import wait_for
from tests.workloads.transaction_states import is_anything_in_doubt

pytestmark = [pytest.mark.needs_postgres, pytest.mark.needs_haproxy]

LANGUAGES = [
    pytest.param(toolchains.build_java, id="java", marks=[pytest.mark.needs_java, pytest.mark.soak]),
    pytest.param(toolchains.build_node, id="node", marks=pytest.mark.needs_npm),
]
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
    settings = {"check_after_ms": 1000, "orphan_after_ms": 500, "balance_interval_ms": 500}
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


@pytest.fixture(scope="module", params=LANGUAGES)
def command(request, tmp_path_factory):
    return request.param(tmp_path_factory.mktemp("build"))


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
    """Runs one language's example and inspects its database."""

    def __init__(self, command, cluster, address, postgres, folder, stack):
        self._command, self._cluster, self._postgres = command, cluster, postgres
        self._folder, self._stack = folder, stack
        self._environment = os.environ | {
            "TALLYMQ_SERVER": address,
            "DATABASE_URL": postgres.url,
            "LEASE_MS": "2000",
            "JDBC_URL": f"jdbc:postgresql://127.0.0.1:{postgres.port}/postgres?user=bank",
        }
        self.db = stack.enter_context(postgres.connect())
        self.programs = []

    def start(self, *arguments: str, **variables: str) -> Program:
        output = self._folder / f"{len(self.programs)}-{arguments[0]}.txt"
        with output.open("wb") as file:
            process = subprocess.Popen(
                [*self._command, *arguments],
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

    @contextmanager
    def holding(self, lock: str) -> Iterator[None]:
        with self._postgres.connect() as connection, connection.transaction():
            connection.execute(lock)
            yield

    def wait_for_blocked(self, count: int = 1) -> None:
        blocked = "SELECT pid FROM pg_stat_activity WHERE wait_event_type = 'Lock'"
        wait_for(f"{count} blocked transactions", lambda: len(self.column(blocked)) == count)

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
def bank(command, cluster, proxy, postgres, tmp_path):
    with ExitStack() as stack:
        made = Bank(command, cluster, proxy.address, postgres, tmp_path, stack)
        made.db.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        accounts = (toolchains.EXAMPLES / "accounts.sql").read_text("utf-8")
        for sql in (*schema.statements("postgresql"), accounts, COMMIT_GATE):
            made.db.execute(sql)
        yield made
        for program in made.programs:
            print(program.process.args[-4:], program.output, sep="\n")


def test_a_transfer_arrives_after_a_failed_attempt_and_an_overdraft_is_rolled_back_without_a_check(bank):
    bank.db.execute("DELETE FROM account WHERE id = 'hanmeimei'")
    sent, overdraft = bank.send(100), bank.send(5000)
    bank.start("receive")
    assert (sent.process.wait(RUN_S), overdraft.process.wait(RUN_S)) == (0, 1)
    wait_for("the failed attempt's fencing token", lambda: bank.column("SELECT token FROM tallymq_turn"))
    bank.db.execute("INSERT INTO account VALUES ('hanmeimei', 1000)")
    bank.expect_in_the_end(900, 1100)
    assert bank.column("SELECT 'sent ' || message_id FROM tallymq_inbox") == sent.output.splitlines()
    assert bank.column("SELECT state FROM tallymq_txn") == []


def test_a_check_rolls_back_a_sender_that_died_before_its_commit_and_fences_a_slow_one(bank):
    with bank.holding(BEFORE_THE_UPDATE):
        dead, slow = bank.send(1), bank.send(20)
        bank.wait_for_blocked(2)
        dead.kill()
        bank.start("check")
        bank.wait_until_decided()
    bank.start("receive")
    assert slow.process.wait(RUN_S) == 1
    assert "tallymq_txn_pkey" in slow.output
    bank.expect_in_the_end(1000, 1000)
    assert bank.column("SELECT state FROM tallymq_txn") == [schema.ABORTED] * 2


def test_a_check_waits_for_a_running_commit_and_commits_for_a_sender_that_died_after_it(bank):
    with bank.holding(IN_THE_COMMIT):
        dead = bank.send(100)
        bank.wait_for_blocked()
        dead.kill()
        checker = bank.start("check")
        bank.start("receive")
        checker.wait_to_print("lock timeout")
        assert bank.is_in_doubt()
    bank.expect_in_the_end(900, 1100)
    wait_for("the marker's deletion", lambda: schema.COMMITTED not in bank.column("SELECT state FROM tallymq_txn"))


def test_a_redelivery_after_the_receiver_died_in_its_commit_changes_nothing(bank):
    assert bank.send(100).process.wait(RUN_S) == 0
    with bank.holding(IN_THE_COMMIT):
        dead = bank.start("receive")
        bank.wait_for_blocked()
        dead.kill()
    bank.start("receive").wait_to_print("duplicate")
    bank.expect_in_the_end(900, 1100)


def test_python_answers_for_the_example_and_honours_its_inbox_row(bank):
    with bank.holding(IN_THE_COMMIT):
        dead = bank.send(100)
        bank.wait_for_blocked()
        dead.kill()
    with bank.python() as tally:
        tally.start()
        bank.wait_until_decided()
    with bank.holding(IN_THE_COMMIT):
        dead = bank.start("receive")
        bank.wait_for_blocked()
        dead.kill()
    handled = []
    with bank.python() as tally:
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


@pytest.mark.needs_npm
def test_forty_lines_of_javascript_use_the_whole_api_through_the_proxy(cluster, tmp_path):
    toolchains.build_node(tmp_path)
    tour = toolchains.EXAMPLES / "node" / "tour.js"
    lines = tour.read_text("utf-8").splitlines()
    assert len(lines) <= 40
    assert max(map(len, lines)) <= 120
    cluster.create_topic("orders")
    with round_robin(tmp_path, cluster.nodes) as proxy:
        printed = toolchains.run(tour.parent, "node", tour.name, TALLYMQ_SERVER=proxy.address).splitlines()
        assert printed[:2] == ["committed lamp", "answered the check of desk"]
        assert sorted(printed[2:]) == ["received desk", "received lamp"]
        wait_for("the proxy to end the cancelled stream", lambda: any("Checks" in name for _, name in proxy.calls()))
        assert {node for node, _method in proxy.calls()} == {node.name for node in cluster.nodes}
