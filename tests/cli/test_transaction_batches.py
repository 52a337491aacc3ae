"""`tallymq transaction commit` and `rollback` for all transactions of a group, or of an age."""

import pytest

from tallymq import Tally
from tallymq.cli import transaction_batches
from tallymq.cli.exits import Exit
from tallymq.proto import admin_pb2 as admin
from tests.cli import replies
from tests.cli.canned import Refuse
from tests.support.cli.outcome import Terminal
from tests.support.nodes import Cluster

ROLLBACK = ("transaction", "rollback", "--reason", "retired")
DECIDED = admin.DecideTransactionReply(transaction=replies.transaction(state=admin.TRANSACTION_STATE_ROLLED_BACK))


def list_three(server, **fields):
    server.will("ListTransactions", admin.ListTransactionsReply(transactions=[replies.transaction()] * 3, **fields))


@pytest.mark.parametrize(
    "words", [(), ("--group", "", "--older", "1h"), ("--older", "0"), (replies.ID, "--group", "bank")]
)
def test_an_unclear_selection_is_a_usage_error(tallymq, server, words):
    assert tallymq(*ROLLBACK, *words, "--yes").code == Exit.USAGE
    assert not server.asked


def test_it_shows_the_selection_and_warns_before_it_asks(tallymq, server, monkeypatch):
    list_three(server)
    monkeypatch.setattr("sys.stdin", Terminal("n\n"))
    declined = tallymq(*ROLLBACK, "--older", "1h")
    assert declined.code == Exit.FAILURE
    _, row, warning, question, *_ = declined.err.splitlines()
    assert row.split()[:3] == ["bank", "transfers", "3"]
    assert "Only the producer's database knows" in warning
    assert question.startswith("Roll back 3 transactions?")
    assert server.asked.keys() == {"ListTransactions"}


@pytest.mark.parametrize(
    ("error", "code", "decided"),
    [("NOT_COORDINATOR", Exit.OK, 2), ("ALREADY_COMMITTED", Exit.PARTLY_DONE, 2), ("DISK_FULL", Exit.PARTLY_DONE, 1)],
)
def test_it_continues_only_after_an_error_about_one_transaction(tallymq, server, monkeypatch, error, code, decided):
    monkeypatch.setattr(transaction_batches, "BATCH_MAX", 1)
    list_three(server)
    server.will("DecideTransaction", DECIDED, Refuse(error), DECIDED)
    ended = tallymq(*ROLLBACK, "--group", "bank", "--yes", "-o", "json")
    assert (ended.code, len(ended.data)) == (code, decided)
    assert '"definite": true' not in ended.err


@pytest.mark.parametrize("page", [0, 1])
def test_a_shard_without_a_leader_leaves_the_work_partly_done(tallymq, server, page):
    pages = [admin.ListTransactionsReply(transactions=[replies.transaction()], next=each) for each in (b"more", b"")]
    pages[page].missing_shards.append(1)
    server.will("ListTransactions", *pages)
    server.will("DecideTransaction", DECIDED)
    assert tallymq(*ROLLBACK, "--group", "bank", "--yes").code == Exit.PARTLY_DONE


@pytest.mark.long
def test_three_nodes_decide_exactly_the_selected_transactions(bare_cli, tmp_path):
    with Cluster.create(tmp_path, 3) as cluster:
        cluster.start()
        prepared = {}
        for group, count in (("retired", 150), ("shop", 2)):
            with Tally(cluster.url, service=group, timeout_s=60) as tally:
                tally.admin.create_topic("orders", queues=8)
                prepared[group] = {tally.prepare("orders", "x", key=str(number)).id for number in range(count)}

        def decide(*words):
            connection = "--server", cluster.addresses, "--timeout", "60s"
            ended = bare_cli(*connection, "transaction", *words, "--reason", "retired", "--yes", "-o", "json")
            assert ended.code == Exit.OK, ended.err
            return {each["transaction_id"]: each["state"] for each in ended.data}

        assert decide("rollback", "--group", "retired", "--older", "1h") == {}
        assert decide("rollback", "--group", "retired") == dict.fromkeys(prepared["retired"], "rolled_back")
        assert decide("commit", "--older", "1ms") == dict.fromkeys(prepared["shop"], "committed")


def test_a_selection_without_a_match_says_so(tallymq, server):
    server.will("ListTransactions", admin.ListTransactionsReply())
    assert "No transaction matches" in tallymq(*ROLLBACK, "--group", "mistyped", "--yes").err
