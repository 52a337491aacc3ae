"""The marker decides a relay's shipment. The application's check is not asked: it knows nothing of shipments."""

import sqlite3
from collections.abc import Callable, Generator
from pathlib import Path
from typing import Any

import pytest

from tallymq import Decision, DeliveryPath, HalfMessage, Message, Tally
from tallymq._base.records import HEADERS_MAX, outgoing, with_outbox_header
from tallymq._outbox import halves
from tallymq.proto import admin_pb2
from tests.support.nodes import Cluster
from tests.support.sdk.banks import Bank, ask
from tests.support.sdk.outbox import FOR_EVER_S, ROWS, client, put, spend
from tests.support.sdk.transactions import received, transactions, wait_decided
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import wait_for

COMMITTED, ROLLED_BACK = admin_pb2.TRANSACTION_STATE_COMMITTED, admin_pb2.TRANSACTION_STATE_ROLLED_BACK


def answering(tally: Tally, topic: str, decision: Decision) -> list[HalfMessage]:
    """Register a check that always returns `decision`, and return the list of what it is asked about."""
    asked: list[HalfMessage] = []

    @tally.check(topic)
    def check(half: HalfMessage) -> Decision:
        asked.append(half)
        return decision

    return asked


def checking(cluster: Cluster, path: Path) -> Tally:
    return Tally(cluster.url, group="bank", checker=f"sqlite:///{path}")


@pytest.mark.usefixtures("by_halves")
def test_a_shipment_is_not_rolled_back_by_the_users_check(
    cluster: Cluster, topic: str, bank: Bank, dies: Callable[[str], Any]
) -> None:
    path = bank("lilei")
    put(path, "bank", (topic, 1, "a"), (topic, 2, "a"))
    with client(cluster, path) as tally:
        reached = dies("_confirm")
        tally.start()
        assert reached.wait(FOR_EVER_S)
    with checking(cluster, path) as other:
        asked = answering(other, topic, Decision.ROLLBACK)
        other.start()
        decided = wait_decided(cluster, topic)
    assert (decided.state, decided.decided_by, asked) == (COMMITTED, "check", [])
    messages: list[Message] = received(cluster, topic, 2)
    assert [(message.json(), set(message.headers)) for message in messages] == [
        (1, {"content-type"}),
        (2, {"content-type"}),
    ]


@pytest.mark.usefixtures("by_halves")
def test_a_prepared_but_unshipped_row_is_not_committed_by_the_users_check(
    cluster: Cluster, topic: str, bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = bank("lilei")
    put(path, "bank", (topic, 1, "a"))
    ship = halves.record
    failed: list[None] = []

    def fail_once(*what: Any) -> Generator[Any, Any, bool]:
        if not failed:
            failed.append(None)
            raise sqlite3.OperationalError("The database is away.")
        return ship(*what)

    monkeypatch.setattr(halves, "record", fail_once)
    with client(cluster, path) as tally:
        asked = answering(tally, topic, Decision.COMMIT)
        tally.start()
        wait_for("the outbox empty", lambda: ask(path, ROWS) == [(0,)], FOR_EVER_S)
        states = wait_for(
            "both decided",
            lambda: [each.state for each in transactions(cluster, topic)] == [ROLLED_BACK, COMMITTED],
            FOR_EVER_S,
        )
    assert (states, asked) == (True, [])


@pytest.mark.long
def test_an_unacknowledged_half_message_resent_by_the_outbox_is_visible_once(
    cluster: Cluster, topic: str, bank: Bank, proxy: TcpProxy
) -> None:
    path = bank("lilei")
    with client(proxy, path, fallback_after_s=1.0) as tally:
        asked = answering(tally, topic, Decision.COMMIT)
        tally.start()
        proxy.mute(after=b"unanswered")
        assert spend(tally, path, topic, 1, "unanswered") is DeliveryPath.OUTBOX
        proxy.cut()
        wait_for(
            "the check", lambda: [each.state for each in transactions(cluster, topic)] == [ROLLED_BACK], FOR_EVER_S
        )
        wait_for("the outbox empty", lambda: ask(path, ROWS) == [(0,)], FOR_EVER_S)
        assert (asked, tally.admin.describe_topic(topic).messages) == ([], 1)


def test_a_message_at_the_header_limit_is_shipped_unchanged() -> None:
    full = outgoing("t", b"", headers={f"name-{number}": "" for number in range(HEADERS_MAX)})
    assert with_outbox_header(full) == full
    assert with_outbox_header(outgoing("t", b"")) != outgoing("t", b"")
