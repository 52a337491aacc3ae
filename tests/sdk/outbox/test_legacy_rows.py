"""Rows that an earlier release has sent as half messages are settled once, without blocking other topics."""

import sqlite3
from contextlib import closing

import pytest

from tallymq import Tally
from tallymq._outbox import legacy_rows
from tallymq._produce.engine import Engine
from tallymq.databases import schema
from tallymq.exceptions import refusal_error
from tests.support.nodes import Cluster
from tests.support.sdk.banks import Bank, ask
from tests.support.sdk.outbox import FOR_EVER_S, Seen, client, put
from tests.support.waiting import wait_for

LEFT = "SELECT row_id, refusal FROM tallymq_outbox"


@pytest.fixture(autouse=True)
def short_rest(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(legacy_rows, "SKIP_S", 0.5)


def name_as(path: object, transactions: list[tuple[str, int]]) -> None:
    with closing(sqlite3.connect(str(path))) as connection, connection:
        connection.executemany("UPDATE tallymq_outbox SET txn_id = ? WHERE row_id = ?", transactions)


def mark(path: object, *transactions: str) -> None:
    """Write the markers that a shipper committed. Without them, a check that comes first would roll back."""
    with closing(sqlite3.connect(str(path))) as connection, connection:
        connection.execute(*schema.insert_markers(transactions, 0))


@pytest.mark.parametrize("was_confirmed", [False, True])
def test_the_rows_of_a_dead_shipper_arrive_once_and_before_later_ones(
    cluster: Cluster, topic: str, bank: Bank, was_confirmed: bool
) -> None:
    path = bank("lilei")
    put(path, "bank", *((topic, number, "a") for number in (1, 2, 3)))
    with Tally(cluster.url, group="bank") as dead:
        halves = [dead.prepare(topic, number, key="a") for number in (1, 2)]
        if was_confirmed:
            halves[0].commit()
    name_as(path, [(half.id, number) for number, half in enumerate(halves, 1)])
    mark(path, *(half.id for half in halves))
    with Seen(cluster, topic) as seen, client(cluster, path) as tally:
        tally.start()
        wait_for("the outbox empty", lambda: ask(path, LEFT) == [], FOR_EVER_S)
        assert seen.wait(3) == [1, 2, 3]
        assert tally.admin.describe_topic(topic).messages == 3


def test_a_false_already_decided_reply_loses_nothing(
    cluster: Cluster, topic: str, bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The marker stays, for a check to find."""
    path = bank("lilei")
    put(path, "bank", (topic, 1, "a"))
    with Tally(cluster.url, group="bank") as dead:
        half = dead.prepare(topic, 1, key="a")
    name_as(path, [(half.id, 1)])
    mark(path, half.id)

    async def forgotten(*_: object) -> None:
        raise refusal_error("HANDLE_EXPIRED")

    monkeypatch.setattr(Engine, "decide", forgotten)
    with client(cluster, path) as tally, Seen(cluster, topic) as seen:
        tally.start()
        wait_for("the outbox empty", lambda: ask(path, LEFT) == [], FOR_EVER_S)
        assert seen.wait(1) == [1]


@pytest.mark.long
def test_shipments_of_other_groups_are_left_to_them_and_keep_their_order(
    cluster: Cluster, topic: str, bank: Bank
) -> None:
    """The service rejects a decision from another producer group, as it does one with another certificate."""
    path = bank("lilei")
    other = f"{topic}-other"
    cluster.create_topic(other)
    put(path, "bank", *((topic, number, "a") for number in (1, 2, 3)), (other, 4, "a"))
    with Tally(cluster.url, group="others") as others, Seen(cluster, topic) as seen, Seen(cluster, other) as of_other:
        committed, in_doubt = others.prepare(topic, 1, key="a"), others.prepare(topic, 2, key="a")
        committed.commit()
        name_as(path, [(committed.id, 1), (in_doubt.id, 2)])
        with client(cluster, path) as tally:
            tally.start()
            assert of_other.wait(1) == [4]
            wait_for("the decided one gone", lambda: ask(path, LEFT) == [(2, None), (3, None)], FOR_EVER_S)
            in_doubt.commit()
            wait_for("the outbox empty", lambda: ask(path, LEFT) == [], FOR_EVER_S)
        assert seen.wait(3) == [1, 2, 3]


def test_a_shipment_rolled_back_in_the_service_is_kept_and_can_be_resent(
    cluster: Cluster, topic: str, bank: Bank
) -> None:
    """A check does this if a replica lost the marker, although the row's business transaction committed."""
    path = bank("lilei")
    put(path, "bank", (topic, 1, "a"), (topic, 2, "a"))
    with Tally(cluster.url, group="bank") as before:
        half = before.prepare(topic, 1, key="a")
        half.rollback()
    name_as(path, [(half.id, 1)])
    with Seen(cluster, topic) as seen, client(cluster, path) as tally:
        tally.start()
        wait_for("the other gone", lambda: ask(path, LEFT) == [(1, "ALREADY_ROLLED_BACK")], FOR_EVER_S)
        with closing(sqlite3.connect(path, timeout=FOR_EVER_S)) as connection, connection:
            connection.execute("UPDATE tallymq_outbox SET refusal = NULL, txn_id = ''")
        assert seen.wait(2) == [2, 1]


@pytest.mark.long
def test_a_shipment_undecided_for_too_long_is_set_aside(
    cluster: Cluster, topic: str, bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(legacy_rows, "FOREIGN_S", 4.0)
    path = bank("lilei")
    numbers = [*range(1, 21)]
    put(path, "bank", *((topic, number, "") for number in [*numbers, 21]))
    with Tally(cluster.url, group="others") as others, Seen(cluster, topic) as seen:
        in_doubt = [others.prepare(topic, number) for number in numbers]
        name_as(path, [(half.id, number) for half, number in zip(in_doubt, numbers, strict=True)])
        with client(cluster, path) as tally:
            tally.start()
            # The rows share one waiting period. In sequence they would take 80 s.
            wait_for("the one behind them", lambda: seen.bodies == [21], 60)
            left = [(number, "FOREIGN_HANDLE") for number in numbers]
            wait_for("no other row", lambda: ask(path, LEFT) == left, FOR_EVER_S)
            for half in in_doubt:
                half.commit()
            # Requeue the row as the guide describes.
            with closing(sqlite3.connect(path, timeout=FOR_EVER_S)) as connection, connection:
                connection.execute("UPDATE tallymq_outbox SET refusal = NULL")
            wait_for("the outbox empty", lambda: ask(path, LEFT) == [], FOR_EVER_S)
        assert sorted(seen.wait(21)) == [*numbers, 21]
