"""Each check of the chaos run with everything on accepts a correct history, and rejects a doctored one."""

from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from tallymq import Tally
from tallymq.admin import AccessKey
from tests.cluster.backup import moved_back
from tests.cluster.product import check_log, check_progress, has_resumed
from tests.cluster.recovery import Fault
from tests.support.waiting import wait_for
from tests.workloads.bank_books import ACCOUNTS, START_YUAN
from tests.workloads.product.ledger import Delivery, Ledger, Outcome, Send, check, check_kept, check_restored
from tests.workloads.product.mirror import Mirror
from tests.workloads.product.sdk_clients import database, transact
from tests.workloads.two_banks import Run

OUTCOMES = {"a": Outcome.ACKNOWLEDGED, "r": Outcome.REFUSED, "u": Outcome.UNKNOWN}


def history(stored="a1 a2 a3", delivered="a1 a2 a3", final=True, **rules):
    """One key's messages, named after their outcomes. They are sent at 10, 20 and so on, and delivered at 15, 25..."""
    bodies = ["a1", "u1", "a2", "r1", "a3"]
    sends = [Send(body, "key", OUTCOMES[body[0]], 10 * at, 10 * at + 1) for at, body in enumerate(bodies, 1)]
    deliveries = [Delivery(body, final, 10 * at + 5) for at, body in enumerate(delivered.split(), 1)]
    return Ledger("t", sends=sends, deliveries=deliveries, stored=stored.split(), **{"is_ordered": True, **rules})


@pytest.mark.parametrize(
    ("ledger", "found"),
    [
        (history(), []),
        (history("a1 a2 a3 u1", "a1 a2 a3 u1"), []),
        (history("a1 a2 a1 a3", "a1 a2 a1 a3", final=False, is_stored_once=False), []),
        (history("a2 a1 a3", "a3 a2 a1", is_ordered=False), []),
        (history("a1 a2", "a1 a2"), ["lost: a3", "never delivered: a3"]),
        (history(delivered="a1 u1 a2 a3"), ["lost: u1"]),
        (history(delivered="a1 a2"), ["never delivered: a3"]),
        (history(stored="a1 u1 a2 a3"), ["never delivered: u1"]),
        (history("a1 a2 a3 x", is_all_delivered=False), ["stored but never sent: x"]),
        (history("a1 a2 r1 a3", is_all_delivered=False), ["stored although refused or rolled back: r1"]),
        (history(delivered="a1 a2 r1 a3"), ["lost: r1", "delivered although refused or rolled back: r1"]),
        (history(stored="a1 a2 a2 a3"), ["stored 2 times: a2"]),
        (history(delivered="a1 a2 a2 a3"), ["delivered again: a2"]),
        (history(stored="a1 a3 a2"), ["stored out of order: a3 before a2"]),
        (history(delivered="a2 a1 a2 a3", final=False), ["delivered out of order: a2 before a1"]),
        (history("u1 a1 a2 a3", "a1 u1 a2 a3"), ["stored out of order: u1 before a1"]),
    ],
)
def test_the_history_of_a_topic_is_checked(ledger, found):
    assert check(ledger) == [f"t: {line}" for line in found]


@pytest.mark.parametrize(
    ("visible", "committed", "found"),
    [
        ("a1", "a1 a2 r1", []),
        ("a1", "a1", ["lost: a2"]),
        ("", "a1 a2", ["lost: a1"]),
        ("a1 a2 r1", "a1 a2 r1", ["stored although refused or rolled back: r1"]),
        ("a1 a1", "a1 a1 a2", ["stored 2 times: a1"]),
        ("a1 a3", "a1 a3 a2", ["stored out of order: a3 before a2"]),
    ],
)
def test_a_backup_must_hold_what_was_acknowledged_before_it_began(visible, committed, found):
    lines = check_restored(history(delivered="a1"), 45, visible.split(), committed.split())
    assert lines == [f"t in the backup: {line}" for line in found]


def test_what_was_delivered_must_stay_stored():
    assert check_kept(history(), 30, ["a1"]) == ["t: lost: a2"]


def test_a_backup_must_hold_the_positions_of_groups():
    before = {("g", "t", 0): 5}
    assert [len(moved_back(before, restored)) for restored in ({("g", "t", 0): 6}, {("g", "t", 0): 4}, {})] == [0, 1, 1]


def test_a_workload_must_make_progress_during_faults_and_after_them():
    def lines(began_us, healed_us):
        return check_progress("w", [history()], [Fault("kill", "node-1", True, began_us, healed_us, 0)])

    assert lines(10, 20) == []
    assert lines(10, 12) == lines(12, 20) == ["w: no progress during the faults"]
    assert has_resumed(history(), 45)
    assert not has_resumed(history(delivered="a1 a2"), 45)


def test_a_server_must_log_no_exception_and_no_credential():
    credential = AccessKey.generate().credential.encode()
    logs = (b'{"event": "the disk is full", "level": "error"}', b'{"exception": "KeyError"}', b"Traceback", credential)
    assert [len(check_log("node-1", text)) for text in logs] == [0, 1, 1, 1]


def test_a_mirror_must_copy_a_message_whose_publish_had_no_answer(tmp_path):
    def site(bodies):
        return SimpleNamespace(read=lambda _: [SimpleNamespace(body=body) for body in bodies.split()])

    sites = {"site": site(b"a1 u1 a2 a3"), "second_site": site(b"a1 a2 a3")}
    mirror = Mirror(SimpleNamespace(field=SimpleNamespace(folder=tmp_path), **sites), ExitStack(), 1)
    mirror.ledgers = [history(), history()]
    assert mirror.check() == ["t: at only one site: u1"]


def test_a_rolled_back_transaction_of_the_sdk_reaches_the_service(tmp_path):
    """Otherwise no server could reveal it, and the check for that could not fail."""
    path, ledger = tmp_path / "producer.db", Ledger("t")
    with closing(database(path)) as db, Tally("memory://", group="g", checker=f"sqlite:///{path}") as tally:
        tally.admin.create_topic("t")
        for verdict in ("rollback", "commit"):
            transact(tally, db, ledger, {verdict: "key"}, verdict)
        wait_for("the decisions", lambda: not tally.admin.list_transactions(in_doubt=True).transactions)
        assert [each.state for each in tally.admin.list_transactions().transactions] == ["rolled_back", "committed"]
    assert [send.outcome for send in ledger.sends] == [Outcome.REFUSED, Outcome.ACKNOWLEDGED]


def books(kind, balance=ACCOUNTS * START_YUAN, **tables):
    rows = {"transfers": {}, "receipts": [], "refunds": [], "undone": [], **tables}
    totals = SimpleNamespace(balance=balance, done=0)
    return SimpleNamespace(kind=kind, totals=lambda: totals, **{name: each.copy for name, each in rows.items()})


@pytest.mark.parametrize(
    ("sender", "receiver", "found"),
    [
        ({}, {"receipts": [(1, 5)]}, None),
        ({"refunds": [(1, 5)]}, {"receipts": [(1, 5)], "undone": [(1, 5)]}, None),
        ({}, {}, "credited 0 times at b, and refunded 0 times"),
        ({"refunds": [(1, 5)]}, {"receipts": [(1, 5)]}, "credited 1 times at b, and refunded 1 times"),
        ({"refunds": [(1, 5)] * 2}, {}, "refunded 2 times"),
        ({}, {"receipts": [(1, 5)] * 2}, "credited twice"),
        ({}, {"receipts": [(1, 5), (2, 5)]}, "not sent so"),
        ({"balance": 1}, {"receipts": [(1, 5)]}, "yuan in both banks"),
    ],
)
def test_each_transfer_must_be_credited_or_refunded_once(sender, receiver, found, monkeypatch):
    cluster = SimpleNamespace(url="", nodes=[])
    run = Run(SimpleNamespace(postgres=cluster, mariadb=SimpleNamespace(port=0), cluster=cluster, log=None))
    run.banks[0].books, run.banks[1].books = books("a", transfers={1: 5}, **sender), books("b", **receiver)
    run.watch = SimpleNamespace(is_alive=lambda: True, end=lambda: None, wrong=[], looks=0)
    monkeypatch.setattr(run, "_stored", {"to-a": 0, "to-b": 1}.get)
    wrong = run.outcome(0.0).wrong
    assert found in "\n".join(wrong) if found else wrong == []
