"""Node.js and Python processes of one service share its checks and its inbox, on three nodes behind a proxy."""

import os
import subprocess
from contextlib import ExitStack
from datetime import UTC, datetime

import pytest

from tallymq import Tally
from tallymq._base.records import numbered, outgoing
from tallymq._db import txn_table
from tallymq._db.adapter import adapter_of, drive
from tallymq._outbox import rows as outbox
from tallymq.databases import schema
from tallymq.proto import FORWARD_KEY, FORWARD_TO_LEADER, admin_pb2, admin_pb2_grpc
from tests.support import nodejs, toolchains
from tests.support.commit_gate import COMMIT_GATE, IN_THE_COMMIT
from tests.support.haproxy import round_robin
from tests.support.nodes import Cluster
from tests.support.replicas import PostgresPair
from tests.support.running import Program
from tests.support.servers import Postgres
from tests.support.waiting import wait_for
from tests.workloads.transaction_states import is_anything_in_doubt

pytestmark = [pytest.mark.needs_postgres, pytest.mark.needs_haproxy, pytest.mark.needs_npm]

RUN_S = 120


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


class Bank:
    """Runs the Node.js bank and inspects its database."""

    def __init__(self, cluster, address, postgres, folder, stack):
        self._cluster = cluster
        self._postgres = postgres
        self._folder = folder
        self._stack = stack
        self._environment = os.environ | {"TALLYMQ_SERVER": address, "DATABASE_URL": postgres.url}
        self.db = stack.enter_context(postgres.connect())
        self.db.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        accounts = (toolchains.EXAMPLES / "accounts.sql").read_text("utf-8")
        for sql in (*schema.statements("postgresql"), accounts, COMMIT_GATE):
            self.db.execute(sql)
        self.programs = []

    def start(self, *arguments: str) -> Program:
        output = self._folder / f"{len(self.programs)}-{arguments[0]}.txt"
        with output.open("wb") as file:
            process = subprocess.Popen(
                [*nodejs.program("peer"), *arguments],
                env=self._environment,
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


def test_python_answers_for_node_and_honours_its_inbox_row(bank):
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


def test_node_answers_for_python_and_honours_its_key_locks_and_outbox_ids(bank):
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
        drive(adapter_of(bank.db), bank.db, txn_table.write_markers([committed.id]))

    bank.start("check")
    bank.start("receive").wait_to_print("stale delivery")
    assert bank.column("SELECT balance FROM account") == [1000, 1000]
    bank.db.execute("DELETE FROM tallymq_turn")
    bank.expect_in_the_end(1000, 1101)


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
