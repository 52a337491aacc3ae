"""With authorization on, `tallymq relay --group` answers the checks of another principal's transactions."""

import contextlib
import os
import subprocess
import sys

import pytest

from tallymq import Tally
from tallymq._db.identity import identify
from tallymq.admin import AccessKey
from tallymq.proto import broker_pb2, broker_pb2_grpc
from tests.support.credentials import enable_authorization
from tests.support.nodes import Cluster
from tests.support.sdk.relay import every_dialect
from tests.support.waiting import DEADLINE_S, wait_for

pytestmark = pytest.mark.long


@pytest.mark.sample(1)
@every_dialect
def test_a_relay_that_may_only_decide_answers_for_its_own_database(db, bare_cli, tmp_path, monkeypatch):
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(Cluster.create(tmp_path / "node", node_count=1))
        cluster.start()
        cluster.create_topic("transfers")
        monkeypatch.setenv("TALLYMQ_CREDENTIAL", enable_authorization(cluster))
        admin = stack.enter_context(Tally(cluster.url)).admin

        def user(name, *grant):
            admin.create_user(name, key := AccessKey.generate())
            granted = bare_cli(
                "--server", cluster.addresses, "acl", "grant", name, *grant, "--producer-group", "bank-a"
            )
            assert granted.code == 0, granted.err
            return key.credential

        metadata = [("authorization", "Bearer " + user("sender", "--role", "producer", "--topic", "transfers"))]
        broker = broker_pb2_grpc.BrokerStub(stack.enter_context(cluster.nodes[0].channel()))

        def prepare(database):
            request = broker_pb2.PrepareTransactionRequest(
                producer_group="bank-a", messages=[{"topic": "transfers"}], database=database, check_after_ms=1_000
            )
            return broker.Prepare(request, timeout=DEADLINE_S, metadata=metadata)

        own = db.run(identify(db.dialect)).stamp.of_server.text
        foreign, unmarked, marked = prepare("1" * 32), prepare(own), prepare(own)
        db.do(f"INSERT INTO tallymq_txn VALUES ('{marked.id}', 1, 0)")

        log = tmp_path / "relay.log"
        relay = subprocess.Popen(
            [sys.executable, "-m", "tallymq.cli", "--server", cluster.addresses, "relay", db.url, "--group", "bank-a"],
            env=os.environ | {"TALLYMQ_CREDENTIAL": user("relay", "--permission", "decide")},
            stderr=stack.enter_context(log.open("wb")),
        )
        stack.callback(relay.wait)
        stack.callback(relay.kill)

        def states():
            return [admin.describe_transaction(each.id).transaction.state for each in (marked, unmarked, foreign)]

        wait_for("the error about the other database", lambda: "1" * 32 in log.read_text("utf-8"))
        wait_for("both decisions", lambda: states() == ["committed", "rolled_back", "in_doubt"])
        assert db.ask("SELECT txn_id FROM tallymq_txn WHERE state = 2") == [(unmarked.id,)]
