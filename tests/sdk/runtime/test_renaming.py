"""A service that starts on its old database under a new name neither repeats nor skips a message."""

import sqlite3
import threading
from contextlib import closing

import pytest

from tallymq import ConfigurationError, Tally, Unavailable
from tallymq._runtime import renaming
from tallymq._runtime.renaming import ROWS_MAX
from tallymq.exceptions import refusal_error
from tests.support.faulty_broker import FaultyBroker
from tests.support.sdk.adapter_clients import Running, only, publish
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

    def run(name, group="", start_at="earliest"):
        with Tally(place.url, service=name, database=f"sqlite:///{path}") as tally:
            tally.consumer("transfers", group=group, start_at=start_at)(credit)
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


def test_a_renamed_service_that_starts_at_the_latest_message_does_not_skip_its_backlog(consume):
    consume("old", start_at="latest")
    with pytest.raises(ConfigurationError, match='group="old" to continue'):
        consume("new", start_at="latest")


def test_a_new_service_starts_at_the_latest_message_beside_a_large_group_of_another_topic(path, consume):
    fill(path, "audit")
    assert consume("bank", start_at="latest") == 1100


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


@pytest.mark.long
def test_a_search_that_times_out_is_repeated(place, path, consume):
    consume("old")
    is_quick = threading.Event()

    def connect():
        db = sqlite3.connect(path, timeout=30)
        db.set_trace_callback(lambda sql: "consumer_group >" in sql and is_quick.wait(WAIT_S))
        return db

    with Tally(place.url, service="new", database=connect, timeout_s=2) as tally:
        tally.consumer("transfers")(credit)
        tally.start()
        assert names(tally, "waits for the database")
        is_quick.set()
        wait_for("the refusal", lambda: names(tally, 'group="old" to continue'))
    assert balance(path) == 1100


def fill(path, group, count=2 * ROWS_MAX):
    """Give a group rows of another topic, whose ids come before those of real messages."""
    with closing(sqlite3.connect(path)) as db, db:
        rows = [(group, f"{number:032x}") for number in range(count)]
        db.executemany("INSERT INTO tallymq_inbox VALUES (?, ?, 'clicks', 0, 0, 0)", rows)


async def deny_groups(method):
    if method == "GetGroup":
        raise refusal_error("PERMISSION_DENIED")


def test_the_broker_tells_of_a_large_group_that_has_not_applied_the_oldest_messages(place, path, consume):
    consume("old")
    prune(path, "old")
    fill(path, "old")
    with pytest.raises(ConfigurationError, match='group="old" to continue'):
        consume("new")


def test_a_new_group_waits_while_the_broker_cannot_tell_of_a_large_group(place, path):
    fill(path, "audit")

    async def without_groups(method):
        if method == "GetGroup":
            raise Unavailable("Shard 0 has no leader.")

    place.on_call = without_groups
    with Tally(place.url, service="bank", database=f"sqlite:///{path}", timeout_s=1) as tally:
        tally.consumer("transfers")(credit)
        tally.start()
        assert names(tally, "waits for the broker")
        place.on_call = None
        wait_for("readiness", lambda: tally.health().is_ready)


@pytest.mark.parametrize("start_at", ["earliest", "latest"])
def test_a_rename_is_found_behind_many_rows_of_another_topic_without_a_grant(place, path, consume, start_at):
    consume("old")
    fill(path, "old")
    place.on_call = deny_groups
    with pytest.raises(ConfigurationError, match='group="old" to continue'):
        consume("new", start_at=start_at)


def test_a_rename_is_found_in_a_large_inbox_whose_rows_of_the_topic_are_pruned(place, path, consume):
    consume("old")
    place.on_call = deny_groups
    prune(path, "old")
    fill(path, "old")
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("INSERT INTO tallymq_pruned VALUES ('old', 'transfers', 0, 1, 1)")
    with pytest.raises(ConfigurationError, match='group="old" to continue'):
        consume("new")


def test_the_work_of_a_new_handlers_start_does_not_grow_with_a_shared_inbox(place, path):
    steps = []

    def connect():
        db = sqlite3.connect(path, timeout=30)
        db.set_progress_handler(lambda: steps.append(1), 1_000)
        return db

    def steps_of_start(topic):
        steps.clear()
        with Tally(place.url, service="bank", database=connect) as tally:
            tally.consumer(topic)(credit)
            tally.publish(topic, 100)
            tally.start()
            place.wait_until_idle()
        return len(steps)

    for group in ("audit", "bank"):
        fill(path, group)
    in_small_inbox = steps_of_start("transfers")
    for group in ("audit", "bank"):
        prune(path, group)
        fill(path, group, 10 * ROWS_MAX)
    assert steps_of_start("refunds") < 2 * in_small_inbox
    assert balance(path) == 1200


@pytest.mark.long
@only("psycopg", "asyncpg", "pymysql")
async def test_a_rename_is_found_in_a_large_inbox_on_each_database(kit, place, monkeypatch):
    monkeypatch.setattr(renaming, "ROWS_MAX", 1)
    kit.bank.do(f"INSERT INTO tallymq_inbox VALUES ('old', '{0:032x}', 'clicks', 0, 0, 0)")

    async def start(service):
        tally = kit.client(place.url, service=service, database=kit.where)
        tally.consumer("transfers")(kit.handler(lambda _messages: None, batch=False))
        async with Running(tally, kit):
            await publish(kit, tally, 1)
            await place.until_idle(WAIT_S)

    await start("old")
    place.on_call = deny_groups
    with pytest.raises(ConfigurationError, match='group="old" to continue'):
        await start("new")
