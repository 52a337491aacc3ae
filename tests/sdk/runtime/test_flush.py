"""`flush` waits for the decisions and the outbox rows of ended transactions, and for nothing else."""

import os
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import aiosqlite
import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

from tallymq import AsyncTally, ConfigurationError, Tally
from tallymq._outbox import rows, shipper
from tallymq.memory import SimulatedCrash
from tests.support.faulty_broker import FaultyBroker
from tests.support.sdk.banks import ask
from tests.support.sdk.outbox import ROWS, put, spend
from tests.support.sdk.processes import in_forked_child
from tests.support.sdk.transactions import transactions
from tests.support.waiting import WAIT_S, wait_for

BRIEF_S = 0.05
both_modes = pytest.mark.parametrize("mode", ["half", "outbox"])


@pytest.fixture
def place():
    with FaultyBroker(make_topics=False) as made:
        made.create_topic("transfers")
        yield made


def shop(place, path, **options):
    return Tally(place.url, service="shop", database=f"sqlite:///{path}", **options)


def visible(place):
    return [each.text() for each in place.messages("transfers")]


def refuse_decisions(place, error_name):
    async def on_frame(frame):
        if frame.topics:
            await frame.deliver()
        else:
            frame.refuse(error_name)

    place.on_frame = on_frame


@both_modes
def test_with_nothing_to_do_it_opens_no_connection(place, mode):
    opened = []
    with Tally(place.url, service="shop", database=lambda: opened.append("database"), mode=mode) as tally:
        assert tally.flush(0)
    assert opened == []


def test_it_tells_whether_the_broker_has_the_commit(place, path):
    with shop(place, path) as tally:
        refuse_decisions(place, "NOT_LEADER")
        spend(tally, path, "transfers", "paid")
        assert not tally.flush(BRIEF_S)
        place.on_frame = None
        assert tally.flush(WAIT_S)
        assert visible(place) == ["paid"]


def test_it_sends_a_decision_again_that_has_failed(place, path, caplog):
    with shop(place, path) as tally:
        refuse_decisions(place, "PERMISSION_DENIED")
        spend(tally, path, "transfers", "paid")
        wait_for("the failure", lambda: "was not taken" in caplog.text)
        assert not tally.flush(BRIEF_S)
        place.on_frame = None
        assert tally.flush(WAIT_S)
        assert [each.decided_by for each in place.transactions()] == ["call"]


def test_it_waits_for_the_check_of_an_unknown_outcome(place, path):
    place.stop_clock()
    with shop(place, path) as tally:
        tally.start()
        place.crash_after("prepared")
        with pytest.raises(SimulatedCrash):
            spend(tally, path, "transfers", "unknown")
        assert not tally.flush(BRIEF_S)
        place.advance(60)
        assert tally.flush(WAIT_S)
        assert place.in_doubt() == []


def test_it_tells_whether_the_outbox_rows_have_left(place, path):
    with shop(place, path, mode="outbox") as tally:
        with place.unreachable():
            spend(tally, path, "transfers", "paid")
            assert not tally.flush(BRIEF_S)
        assert tally.flush(WAIT_S)
        assert visible(place) == ["paid"]


def test_it_leaves_the_outbox_free_for_the_next_process(place, path):
    with shop(place, path, mode="outbox") as tally:
        spend(tally, path, "transfers", "paid")
        assert tally.flush(WAIT_S)
        assert ask(path, "SELECT until_ms FROM tallymq_relay WHERE producer_group = 'shop'") == [(0,)]


@pytest.mark.long
def test_a_row_behind_a_former_name_fails_only_the_flush_of_its_own_process(place, path, caplog):
    put(path, "former", ("transfers", "left", "blocked"))
    with shop(place, path, mode="outbox", shutdown_timeout_s=BRIEF_S) as first:
        spend(first, path, "transfers", "behind", "blocked")
        named = "behind the rows of producer group former"
        wait_for("a flush that names the former group", lambda: first.flush(BRIEF_S) or named in caplog.text)
        assert not first.flush(BRIEF_S)
    with shop(place, path, mode="outbox", shutdown_timeout_s=BRIEF_S) as second:
        spend(second, path, "transfers", "free", "other")
        assert second.flush(WAIT_S)
    assert visible(place) == ["free"]


@pytest.mark.parametrize("is_one_millisecond", [False, True])
def test_a_refused_row_fails_one_flush_and_no_later_one(place, path, monkeypatch, is_one_millisecond):
    if is_one_millisecond:
        time_ms = rows.now_ms()
        for module in (rows, shipper):
            monkeypatch.setattr(module, "now_ms", lambda: time_ms)
    with shop(place, path, mode="outbox") as tally:
        spend(tally, path, "misspelt", "refused")
        assert not tally.flush(WAIT_S)
        spend(tally, path, "transfers", "paid")
        assert tally.flush(WAIT_S)
        assert ask(path, ROWS) == [(1,)]


def test_it_tells_of_a_refused_row_that_was_written_before_an_earlier_flush(place, path, monkeypatch):
    with shop(place, path, mode="outbox") as tally:
        spend(tally, path, "transfers", "paid")
        written_ms = rows.now_ms()
        wait_for("a later time", lambda: rows.now_ms() > written_ms)
        assert tally.flush(WAIT_S)
        # As in another thread, whose COMMIT outlasts that flush. SQLite allows only one writer.
        monkeypatch.setattr(rows, "now_ms", lambda: written_ms)
        spend(tally, path, "misspelt", "refused")
        assert not tally.flush(WAIT_S)


def test_it_tells_of_a_row_that_waits_behind_a_refused_one(place, path):
    place.create_topic("ordered", order="key")
    put(path, "shop", ("ordered", "refused", "key"))
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("UPDATE tallymq_outbox SET refusal = 'X', created_ms = 0")
    with shop(place, path, mode="outbox") as tally:
        spend(tally, path, "ordered", "behind", "key")
        assert not tally.flush(WAIT_S)


def test_a_slow_transaction_that_commits_at_the_last_moment_does_not_fail_it(place, path):
    slow = []
    # This row stays, so the highest id does not depend on what has been sent.
    put(path, "other", ("transfers", "refused", ""))
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("UPDATE tallymq_outbox SET row_id = 100, refusal = 'X'")

    def commit_slow(sql):
        if "refusal IS NOT NULL" in sql and "created_ms >=" in sql and not slow:
            slow.append(sql)
            put(path, "shop", ("transfers", "slow", ""))
            # It took its id before the flushed transaction did.
            with closing(sqlite3.connect(path)) as db, db:
                db.execute("UPDATE tallymq_outbox SET row_id = 50 WHERE producer_group = 'shop'")

    def connect():
        db = sqlite3.connect(path, timeout=WAIT_S)
        db.set_trace_callback(commit_slow)
        return db

    with Tally(place.url, service="shop", database=connect, mode="outbox") as tally:
        spend(tally, path, "transfers", "paid")
        assert tally.flush(WAIT_S)
        assert slow


@pytest.mark.long
@both_modes
def test_it_ends_under_steady_load_and_covers_each_callers_commit(cluster, topic, path, mode):
    is_over = threading.Event()

    def load():
        while not is_over.is_set():
            spend(tally, path, topic, "load")

    own = f"{topic}-own"
    with shop(cluster, path, mode=mode) as tally, ThreadPoolExecutor() as threads:
        tally.admin.create_topic(own, queues=1)
        loading = threads.submit(load)
        try:
            for number in range(1, 6):
                spend(tally, path, own, "own")
                assert tally.flush(WAIT_S)
                assert len(tally.admin.browse_messages(own, 0)) == number
        finally:
            is_over.set()
        loading.result()


@both_modes
def test_a_handler_may_flush(place, bank, mode):
    path = bank("shop")
    results = []
    with shop(place, path, mode=mode) as tally:

        @tally.consumer("transfers")
        def handle(_message, _db):
            results.append(tally.flush(BRIEF_S))

        tally.start()
        spend(tally, path, "transfers", "paid")
        wait_for("the handler", lambda: results)
        assert tally.flush(WAIT_S)


def test_an_open_transaction_may_flush_an_earlier_one(place, path):
    with shop(place, path) as tally, closing(sqlite3.connect(path)) as db:
        spend(tally, path, "transfers", "earlier")
        with tally.transaction(db) as tx:
            tx.publish("transfers", "open")
            assert tally.flush(WAIT_S)
            assert visible(place) == ["earlier"]


def test_it_waits_for_a_joined_session_only_once_the_outer_transaction_has_ended(place, path):
    place.stop_clock()
    engine = create_engine(f"sqlite:///{path}")
    with shop(place, path) as tally:
        with engine.begin() as outer:
            with Session(bind=outer) as session, tally.transaction(session) as tx:
                session.execute(text("UPDATE account SET balance = balance - 1"))
                tx.publish("transfers", "joined")
            assert tally.flush(BRIEF_S)
        assert not tally.flush(BRIEF_S)
        place.advance(60)
        assert tally.flush(WAIT_S)
        assert visible(place) == ["joined"]
    engine.dispose()


def test_after_close_it_tells_whether_anything_was_left(place, path):
    with shop(place, path) as sent:
        spend(sent, path, "transfers", "sent")
    refuse_decisions(place, "PERMISSION_DENIED")
    with shop(place, path) as left:
        spend(left, path, "transfers", "left")
    assert (sent.flush(), left.flush()) == (True, False)


def test_a_timeout_must_be_a_number(place, path):
    with shop(place, path) as tally, pytest.raises(ConfigurationError, match="timeout_s"):
        tally.flush("5s")


@pytest.mark.long
def test_a_forked_child_flushes_its_own_commit(cluster, topic, path):
    def job():
        assert tally.flush(0)
        spend(tally, path, topic, "child")
        os._exit(not tally.flush(WAIT_S))

    with shop(cluster, path, check_after_s=3_600) as tally:
        spend(tally, path, topic, "parent")
        assert in_forked_child(job) == 0
        assert tally.flush(WAIT_S)
        assert [each.decided_by for each in transactions(cluster, topic)] == ["call"] * 2


@both_modes
async def test_the_async_client_flushes_too(place, path, mode):
    async with AsyncTally(place.url, service="shop", database=f"sqlite:///{path}", mode=mode) as tally:
        async with aiosqlite.connect(path) as db, tally.transaction(db) as tx:
            tx.publish("transfers", "paid")
        assert await tally.flush(WAIT_S)
        assert visible(place) == ["paid"]
    assert await tally.flush()
