"""The Java and Node.js receivers conform to docs/guides/other-languages.md."""

import signal
from contextlib import ExitStack

import pytest

from tallymq import Tally
from tallymq._db import steps
from tallymq._db.adapter import adapter_of, drive
from tallymq.databases import schema
from tallymq.proto import broker_pb2, broker_pb2_grpc
from tallymq.proto.headers import (
    DERIVED_HEADER,
    INBOX_PRUNED,
    RELAYED_HEADER,
    REPAIR_HEADER,
    content_hash,
    derived_value,
)
from tallymq.proto.messaging_pb2 import Record
from tests.examples.test_other_languages import BEFORE_THE_UPDATE, RUN_S, Bank, command, postgres  # noqa: F401
from tests.sdk.inbox.conftest import no_waiting  # noqa: F401 - a fixture
from tests.support import toolchains
from tests.support.nodes import Cluster
from tests.support.replicas import PostgresPair
from tests.support.waiting import suspend, wait_for

pytestmark = [pytest.mark.needs_postgres, pytest.mark.usefixtures("no_waiting")]
PLACE = ("bank-b", "transfers")


class Receiving:
    """An example's bank with a node of its own, and the steps of the conformance test."""

    def __init__(self, stack, program, server, folder):
        cluster = stack.enter_context(Cluster.create(folder, node_count=1, settings={"check_after_ms": 1000}))
        cluster.start()
        cluster.create_topic("transfers", order="key")
        self.bank = Bank(program, cluster, cluster.addresses, server, folder, stack)
        self.cluster, self.db, self.url = cluster, self.bank.db, server.url
        self.db.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        for sql in (*schema.statements("postgresql"), (toolchains.EXAMPLES / "accounts.sql").read_text("utf-8")):
            self.db.execute(sql)
        self.tally = stack.enter_context(Tally(cluster.url))
        self.admin = self.tally.admin
        self.admin.create_group("bank-b")
        self.broker = broker_pb2_grpc.BrokerStub(stack.enter_context(cluster.nodes[0].channel()))
        stack.callback(lambda: print(*(each.output for each in self.bank.programs), sep="\n"))

    def send(self, amount):
        """Send as an outbox does, so that a second transfer of the same amount is a copy under another id."""
        body = b'{"to": "hanmeimei", "amount": %d}' % amount
        outbox_id = "0" * 16 + content_hash("transfers", Record(key=b"k", body=body))
        return self.tally.publish("transfers", body, key="k", headers={RELAYED_HEADER: outbox_id}).id

    def forward(self, amount, repair_ms=0):
        """Send as a Python handler does, with the same derived id each time."""
        message = {"key": "k", "body": b'{"to": "hanmeimei", "amount": %d}' % amount}
        derived = derived_value("1" * 32, "transfers", Record(key=b"k", body=message["body"]))
        headers = {DERIVED_HEADER: derived, REPAIR_HEADER: str(repair_ms)}
        request = broker_pb2.SendRequest(messages=[{"topic": "transfers", "headers": headers, **message}])
        return self.broker.Send(request, timeout=RUN_S).message_ids[0]

    def take(self, group="bank-b", **options):
        request = broker_pb2.ReceiveRequest(topic="transfers", consumer_group=group, **options)
        return list(self.broker.Receive(request, timeout=RUN_S).messages)

    def expect(self, credited, dead=()):
        self.bank.expect_in_the_end(1000, 1000 + credited)
        assert [each.reason for each in self.admin.list_dead_letters(*PLACE)] == list(dead)

    def reset(self, **options):
        self.admin.reset_group(*PLACE, to="earliest", **options)

    def prune(self):
        def is_empty():
            self.admin.prune_inbox(self.url, keep="1ms")
            return not self.bank.column("SELECT 1 FROM tallymq_inbox")

        wait_for("an empty inbox", is_empty)


@pytest.fixture
def it(command, postgres, tmp_path):  # noqa: F811
    with ExitStack() as stack:
        yield Receiving(stack, command, postgres, tmp_path)


def test_a_receiver_conforms_through_a_repeat_a_pause_a_redrive_a_reset_a_replay_and_a_prune(it):
    # A consumer is paused until its message is a dead letter and the key's next one is applied.
    late = it.send(1)
    with it.bank.holding("LOCK tallymq_inbox"):
        paused = it.bank.start("receive")
        it.bank.wait_for_blocked()
        suspend(paused.process.pid)
    (taken,) = wait_for("the lease to end", lambda: it.take(wait_ms=1000))
    it.broker.Nack(broker_pb2.NackRequest(receipts=[taken.receipt], dead_letter=True, reason="late"), timeout=RUN_S)
    it.bank.start("receive")
    second = it.send(10)
    it.expect(10, ["late"])
    paused.process.send_signal(signal.SIGCONT)
    paused.wait_to_print(f"failed {late} stale delivery")
    it.expect(10, ["late"])

    # A repeat changes nothing, but renews the row that it has in common with the first copy.
    it.db.execute("UPDATE tallymq_inbox SET created_ms = 1")
    it.send(10)
    it.expect(10, ["late"])
    assert it.bank.column("SELECT message_id FROM tallymq_inbox WHERE created_ms = 1") == [second]

    assert it.admin.redrive_dead_letters(*PLACE) == 1
    it.expect(11)
    it.reset()
    it.expect(11)

    it.prune()
    it.reset()
    it.bank.expect_in_the_end(1000, 1011)
    assert {each.reason for each in it.admin.list_dead_letters(*PLACE)} == {INBOX_PRUNED}
    assert it.admin.redrive_dead_letters(*PLACE) == 0
    assert it.admin.redrive_dead_letters(*PLACE, message_id=second) == 1
    it.admin.delete_dead_letters(*PLACE)
    it.expect(21)

    # A replay has ids of its own, and is not behind the horizon.
    it.reset(reapply=True)
    it.expect(32)

    # A repair runs a Python handler again, after the row of what it first published was pruned.
    it.forward(100)
    it.expect(132)
    first_ms = it.bank.column("SELECT MIN(created_ms) FROM tallymq_inbox")[0]
    it.prune()
    copy = it.forward(100, repair_ms=first_ms)
    it.expect(132, [INBOX_PRUNED])
    assert it.admin.redrive_dead_letters(*PLACE, message_id=copy) == 1
    it.expect(232)


@pytest.mark.soak
def test_a_receiver_keeps_its_lease_while_the_handler_runs(it):
    it.send(1)
    with it.bank.holding(BEFORE_THE_UPDATE):
        it.bank.start("receive", LEASE_MS="6000")
        it.bank.wait_for_blocked()
        assert it.take("witness", lease_ms=10_000)
        wait_for("a later and longer lease to end", lambda: it.take("witness", wait_ms=1000))
        assert it.take() == []
    it.expect(1)


@pytest.mark.soak
def test_a_receiver_does_not_take_a_hidden_horizon_for_none(it, postgres):  # noqa: F811
    it.db.execute("DROP ROLE IF EXISTS clerk; CREATE ROLE clerk LOGIN IN ROLE pg_read_all_data, pg_write_all_data")
    it.db.execute("ALTER TABLE tallymq_pruned ENABLE ROW LEVEL SECURITY")
    it.send(1)
    url = f"postgresql://127.0.0.1:{postgres.port}/postgres?user=clerk"
    it.bank.start("receive", DATABASE_URL=url, JDBC_URL=f"jdbc:{url}").wait_to_print("row-level security")
    it.db.execute("ALTER TABLE tallymq_pruned DISABLE ROW LEVEL SECURITY")
    it.expect(1)


@pytest.mark.soak
@pytest.mark.needs_pgbouncer
def test_a_duplicate_and_a_check_wait_for_the_synchronous_replica(command, tmp_path):  # noqa: F811
    with ExitStack() as stack:
        pair = PostgresPair(stack, is_synchronous=True)
        it = Receiving(stack, command, pair.primary, tmp_path)
        it.bank.start("receive")
        it.send(1)
        it.expect(1)
        message = {"topic": "transfers", "key": "k", "body": b'{"to": "hanmeimei", "amount": 10}'}
        request = broker_pb2.PrepareTransactionRequest(producer_group="bank-a", messages=[message])
        drive(adapter_of(it.db), it.db, steps.write_markers([it.broker.Prepare(request, timeout=RUN_S).id]))
        pair.cut_off_replica()
        it.reset()
        it.bank.start("check")
        wait_for("both commits", lambda: pair.waiting_commits("tallymq_inbox") and pair.waiting_commits("tallymq_txn"))
        assert (it.admin.describe_group("bank-b").lag, it.bank.is_in_doubt()) == (1, True)
        pair.reconnect_replica()
        it.expect(11)
