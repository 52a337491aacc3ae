"""A service that starts on its old database under a new name applies no message again."""

import asyncio
import sqlite3
import threading
from contextlib import closing

import pytest

from tallymq import ConfigurationError, Tally, Unavailable
from tests.support.faulty_broker import FaultyBroker
from tests.support.sdk.banks import ask, balance
from tests.support.waiting import WAIT_S, wait_for


@pytest.fixture
def place():
    with FaultyBroker() as made:
        made.create_topic("transfers")
        yield made


def credit(message, db):
    db.execute("UPDATE account SET balance = balance + ?", [message.json()])


@pytest.fixture
def consume(place, path):
    """Return a function that runs a service, lets it apply one new transfer of 100, and returns the balance."""

    def run(name, group=""):
        with Tally(place.url, service=name, database=f"sqlite:///{path}") as tally:
            tally.consumer("transfers", group=group)(credit)
            tally.start()
            tally.publish("transfers", 100)
            place.wait_until_idle()
        return balance(path)

    return run


def prune(path, group):
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("DELETE FROM tallymq_inbox WHERE consumer_group = ?", [group])


def names(tally, text):
    return any(text in problem for problem in tally.health().problems)


def test_a_renamed_service_does_not_apply_its_topic_again(consume):
    assert consume("old") == 1100
    with pytest.raises(ConfigurationError, match='group="old" to continue'):
        consume("new")
    assert consume("new", group="old") == 1200
    assert consume("new", group="new") == 1500
    assert consume("new") == 1600


def test_a_group_that_was_created_in_advance_is_new_too(place, consume):
    consume("old")
    with Tally(place.url) as pipeline:
        pipeline.admin.create_group("new", topic="transfers")
    with pytest.raises(ConfigurationError, match='group="old" to continue'):
        consume("new")


def test_a_group_that_has_run_starts_with_a_backlog_and_all_its_rows_pruned(place, path, consume):
    with Tally(place.url) as pipeline:
        pipeline.admin.create_group("audit", topic="transfers")
    consume("audit")
    consume("bank", group="bank")
    prune(path, "audit")
    assert consume("audit") == 1500


def test_a_group_that_an_operator_has_moved_starts(place, consume):
    consume("old")
    with Tally(place.url) as operator:
        operator.admin.create_group("new", topic="transfers")
        operator.admin.reset_group("new", "transfers", to="latest")
    assert consume("new") == 1200


def test_workers_of_one_program_may_start_its_groups_in_any_order(place, path):
    for group in ("audit", "bank"):
        with Tally(place.url, service="bank", database=f"sqlite:///{path}") as tally:
            tally.consumer("transfers")(credit)
            tally.consumer("transfers", group="audit")(lambda _message, _db: None)
            tally.consumers[:] = [each for each in tally.consumers if each.group == group]
            tally.start()
            tally.publish("transfers", 100)
            place.wait_until_idle()
    assert balance(path) == 1200


def test_an_ordinary_start_does_not_search_the_inbox(place, path, consume):
    consume("bank")
    statements = []

    def connect():
        db = sqlite3.connect(path, timeout=30)
        db.set_trace_callback(statements.append)
        return db

    with Tally(place.url, service="bank", database=connect) as tally:
        tally.consumer("transfers")(credit)
        tally.start()
    assert statements
    assert [each for each in statements if "SELECT consumer_group FROM tallymq_inbox" in each] == []


@pytest.mark.parametrize(("name", "is_renamed"), [("new", True), ("old", False)])
def test_a_start_during_an_outage_of_the_database_returns_and_is_checked_later(place, path, consume, name, is_renamed):
    consume("old")
    is_down = True

    def connect():
        if is_down:
            raise sqlite3.OperationalError("unable to open database file")
        return sqlite3.connect(path, timeout=30)

    with Tally(place.url, service=name, database=connect) as tally:
        tally.consumer("transfers")(credit)
        tally.start()
        assert names(tally, "waits for the database") == is_renamed
        tally.publish("transfers", 100)
        is_down = False
        if is_renamed:
            wait_for("the refusal", lambda: names(tally, 'group="old" to continue'))
            assert not tally.health().is_ready
            assert balance(path) == 1100
        else:
            wait_for("the transfer", lambda: balance(path) == 1200)


def test_a_new_service_that_starts_during_an_outage_of_the_database_consumes_afterwards(place, path):
    is_down = True

    def connect():
        if is_down:
            raise sqlite3.OperationalError("unable to open database file")
        return sqlite3.connect(path, timeout=30)

    with Tally(place.url, service="bank", database=connect) as tally:
        tally.consumer("transfers")(credit)
        tally.start()
        tally.start()
        tally.publish("transfers", 100)
        is_down = False
        wait_for("the transfer", lambda: balance(path) == 1100)
        wait_for("readiness", lambda: tally.health().is_ready)


def test_a_broker_that_cannot_answer_refuses_no_group_that_has_run(place, path, consume):
    consume("audit")
    consume("bank", group="bank")
    prune(path, "audit")

    async def without_groups(method):
        if method == "GetGroup":
            raise Unavailable("Shard 0 has no leader.")

    place.on_call = without_groups
    with Tally(place.url, service="audit", database=f"sqlite:///{path}", timeout_s=1) as tally:
        tally.consumer("transfers")(credit)
        tally.start()
        assert names(tally, "waits for the broker")
        place.on_call = None
        wait_for("its backlog", lambda: ask(path, "SELECT 1 FROM tallymq_inbox WHERE consumer_group = 'audit'"))


@pytest.fixture
def slow_search(path):
    """Return a function that connects, and an event until which a search for other groups' rows does not end."""
    is_quick = threading.Event()

    def connect():
        db = sqlite3.connect(path, timeout=30)
        db.set_trace_callback(lambda sql: "consumer_group NOT IN" in sql and is_quick.wait(WAIT_S))
        return db

    yield connect, is_quick
    is_quick.set()


@pytest.mark.long
def test_a_start_that_has_little_time_left_repeats_the_search(place, path, consume, slow_search):
    consume("old")
    connect, is_quick = slow_search

    async def late_broker(method):
        if method == "CreateTopic":
            place.on_call = None
            await asyncio.sleep(1.1)

    place.on_call = late_broker
    with Tally(place.url, service="new", database=connect, timeout_s=2) as tally:
        tally.declare_topic("receipts")
        tally.consumer("transfers")(credit)
        tally.start()
        assert names(tally, "waits for the database")
        is_quick.set()
        wait_for("the refusal", lambda: names(tally, 'group="old" to continue'))
    assert balance(path) == 1100


@pytest.mark.long
def test_a_new_group_starts_if_the_inbox_is_too_large_to_search(place, path, slow_search, caplog):
    connect, _ = slow_search
    with Tally(place.url, service="bank", database=connect, timeout_s=2) as tally:
        tally.consumer("transfers")(credit)
        tally.start()
        tally.publish("transfers", 100)
        wait_for("the transfer", lambda: balance(path) == 1100)
    assert "could not be searched in time" in caplog.text
