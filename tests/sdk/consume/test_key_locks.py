"""Key locks fence a paused consumer after others have moved on with its key, on a real node and in memory."""

import random
import signal
import sqlite3
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tallymq import ConfigurationError, Message, Reject, Retry, Tally
from tallymq._db.adapter import adapter_of, drive
from tallymq._inbox import key_locks as worker_locks
from tallymq._inbox.sql import key_locks
from tallymq.databases.schema import statements
from tallymq.memory import Broker
from tests.support.nodes import Cluster
from tests.support.sdk.adapters import delivered
from tests.support.sdk.banks import Bank, ask, balance
from tests.support.servers import MariaDb
from tests.support.waiting import suspend, wait_for

PAUSED = Path(__file__).parents[1] / "paused_program.py"
TOPIC = "balances"
DAY_MS = 86_400_000


@pytest.fixture
def place() -> Iterator[Broker]:
    with Broker(make_topics=False) as made:
        made.create_topic(TOPIC, order="key")
        yield made


def going_on(url: str, topic: str, path: Path) -> Tally:
    """Return another consumer of the group, which fails the first message."""
    tally = Tally(url, inbox=f"sqlite:///{path}")

    # The paused consumer may get the message again too, which must not use up its attempts.
    @tally.consumer(topic, group="bank-b", concurrency=1, retry=Retry(1_000, "10ms..20ms"))
    def set_balance(message: Message, db: sqlite3.Connection) -> None:
        if message.json() == 1:
            raise Reject("of no use")
        db.execute("UPDATE account SET balance = ?", (message.json(),))

    return tally


@pytest.mark.long
def test_a_consumer_that_was_stopped_and_wakes_late_changes_nothing(cluster: Cluster, topic: str, bank: Bank) -> None:
    """A real process is paused with a message until that is dead-lettered and the key's next message is handled."""
    path = bank("hanmeimei")
    rows = f"{topic}-rows"
    cluster.create_topic(rows, order="key")
    command = [sys.executable, "-P", str(PAUSED), cluster.url, rows, str(path)]
    stopped = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    try:
        with Tally(cluster.url) as tally:
            assert stopped.stdout.readline() == "started\n"
            tally.publish(rows, 1, key="it")
            assert stopped.stdout.readline() == "about to begin\n"
            tally.publish(rows, 2, key="it")
            suspend(stopped.pid)
            with going_on(cluster.url, rows, path) as other:
                other.start()
                wait_for("the next message of the key", lambda: balance(path) == 2)
        stopped.send_signal(signal.SIGCONT)
        stopped.stdin.write("\n")
        stopped.stdin.flush()
        assert stopped.stdout.readline() == "too late\n"
    finally:
        stopped.kill()
        stopped.wait()
        stopped.stdin.close()
        stopped.stdout.close()
    assert balance(path) == 2
    assert ask(path, "SELECT count(*) FROM tallymq_inbox WHERE queue_offset >= 0") == [(1,)]
    # The other rows are the dead letter's two.
    assert ask(path, "SELECT queue_offset FROM tallymq_inbox WHERE queue_offset < 0") == [(-1,), (-1,)]


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("is_followed", [True, False], ids=["followed", "alone"])
def test_a_paused_consumer_is_fenced_in_memory_too(place: Broker, bank: Bank, is_followed: bool) -> None:
    """The dead letter has no effect, whether or not a later message of the key was handled meanwhile."""
    path = bank("hanmeimei")
    expected = 2 if is_followed else 1_000
    about_to_begin, go_on = threading.Event(), threading.Event()
    seen: list[Message] = []

    class Stopping(sqlite3.Connection):
        def execute(self, sql: str, *parameters: Any) -> sqlite3.Cursor:
            if place.messages(TOPIC) and sql.startswith("BEGIN"):
                about_to_begin.set()
                assert go_on.wait(60)
            return super().execute(sql, *parameters)

    options = {"timeout": 30, "isolation_level": None, "check_same_thread": False, "factory": Stopping}
    late = Tally(place.url, inbox=lambda: sqlite3.connect(path, **options))

    @late.consumer(TOPIC, group="bank-b", concurrency=1)
    def set_balance(message: Message, db: sqlite3.Connection) -> None:
        seen.append(message)
        db.execute("UPDATE account SET balance = ?", (message.json(),))

    with late, going_on(place.url, TOPIC, path) as other:
        late.start()
        late.publish(TOPIC, 1, key="it")
        assert about_to_begin.wait(60)
        if is_followed:
            late.publish(TOPIC, 2, key="it")
        other.start()

        def others_went_on() -> bool:
            # Advance past the lease and the retry backoff. The redelivery may go to the paused consumer.
            place.advance(31)
            place.advance(1)
            return bool(place.dead_letters(TOPIC, "bank-b")) and balance(path) == expected

        wait_for("others to go on", others_went_on)
        go_on.set()
        place.wait_until_idle(60)
    assert seen == []
    assert balance(path) == expected
    assert [letter.reason for letter in place.dead_letters(TOPIC, "bank-b")] == ["of no use"]


def test_every_delivery_of_a_key_has_a_higher_token_than_the_one_before(place: Broker) -> None:
    got: list[Message] = []
    with Tally(place.url) as tally:
        tally.consumer(TOPIC, group="bank-b", concurrency=2)(got.append)
        for number in range(4):
            tally.publish(TOPIC, number, key="it")
        place.deliver_twice()
        tally.start()
        place.wait_until_idle(60)
        place.advance(31)
        place.wait_until_idle(60)
        place.advance(10)
        place.wait_until_idle(60)
        place.create_topic("free")
        tally.consumer("free", group="bank-b")(got.append)
        tally.publish("free", 4, key="it")
        tally.start()
        place.wait_until_idle(60)
    tokens = [message.attempt_token for message in got]
    assert [message.json() for message in got] == [0, 0, 1, 2, 3, 4]
    assert tokens[:-1] == sorted(set(tokens[:-1]))
    # An unordered topic has no fencing tokens.
    assert tokens[-1] == 0


@pytest.mark.long
def test_idle_key_locks_are_deleted_automatically(place: Broker, bank: Bank) -> None:
    path = bank("hanmeimei")
    each = key_locks.PAGE + 50
    with Tally(place.url, inbox=f"sqlite:///{path}") as tally:

        @tally.consumer(TOPIC, group="bank-b", concurrency=1)
        def handle(message: Message, db: sqlite3.Connection) -> None: ...

        tally.start()
        for number in range(2):
            for key in range(each):
                tally.publish(TOPIC, key, key=f"{number}-{key}")
            place.wait_until_idle(60)
            if number == 0:
                assert ask(path, "SELECT count(*) FROM tallymq_turn") == [(each,)]
                with sqlite3.connect(path) as connection:
                    connection.execute("UPDATE tallymq_turn SET changed_ms = 0")
                connection.close()
    (floors,) = ask(path, "SELECT count(*) FROM tallymq_turn WHERE turn LIKE 'queue %'")
    assert floors > (0,)
    (left,) = ask(path, "SELECT count(*) FROM tallymq_turn")
    assert left < (2 * each - 100,)


def test_a_missing_table_is_reported_at_start_where_order_is_kept(place: Broker, bank: Bank) -> None:
    path = bank("hanmeimei")
    ask(path, "DROP TABLE tallymq_turn")
    place.create_topic("free")
    for topic in ("free", TOPIC):
        with Tally(place.url, inbox=f"sqlite:///{path}") as tally:

            @tally.consumer(topic, group="bank-b")
            def handle(message: Message, db: sqlite3.Connection) -> None:
                db.execute("UPDATE account SET balance = ?", (message.json(),))

            if topic == "free":
                # An inbox that was created before key locks existed keeps working.
                tally.start()
                tally.publish(topic, 2)
                place.wait_until_idle(60)
                assert balance(path) == 2
            else:
                with pytest.raises(ConfigurationError, match="no table tallymq_turn"):
                    tally.start()


@pytest.mark.needs_mariadb
def test_many_keys_together_wait_for_no_other_key() -> None:
    """MariaDB may lock every row that it scans, and for a long list of keys it scans all keys of the topic."""
    with MariaDb() as server, closing(server.connect()) as one, closing(server.connect()) as other:
        with one.cursor() as cursor:
            for sql in statements("mysql"):
                cursor.execute(sql)
        own_adapter = adapter_of(one)

        def take(connection: Any, token: int, *keys: int) -> list[key_locks.FencingToken]:
            return drive(
                own_adapter,
                connection,
                key_locks.take("mysql", "g", "t", [key_locks.FencingToken(0, key, token) for key in keys]),
            )

        for key in range(60):
            take(one, 1, key)
        one.begin()
        assert take(one, 2, 59) == []
        with other.cursor() as cursor:
            cursor.execute("SET innodb_lock_wait_timeout = 3")
        other.begin()
        assert take(other, 2, *range(30)) == []
        # Each key's stored token is still checked.
        assert take(other, 1, *range(30)) == [key_locks.FencingToken(0, key, 1) for key in range(30)]


@pytest.mark.long
@pytest.mark.parametrize("batch", [10, 1_000])
def test_the_table_levels_off_over_months_of_new_keys(path: Path, monkeypatch: pytest.MonkeyPatch, batch: int) -> None:
    per_day = 100
    monkeypatch.setattr(key_locks, "PAGE", 20)
    monkeypatch.setattr(worker_locks, "OWED_PAGES_MAX", 100)
    locks = worker_locks.KeyLocks("bank-b", TOPIC)
    seeded = random.Random(1)
    with closing(sqlite3.connect(path)) as db:
        for first in range(0, 90 * per_day, batch):
            for module in (key_locks, worker_locks):
                monkeypatch.setattr(module, "now_ms", partial(int, first * DAY_MS / per_day))
            messages = [delivered(1, token=first + 1, key=seeded.getrandbits(64)) for _ in range(batch)]
            drive(adapter_of(db), db, locks.take("sqlite", messages))
            while locks.begin_cleaning():
                drive(adapter_of(db), db, locks.clean("sqlite"))
        (rows,) = db.execute("SELECT count(*) FROM tallymq_turn").fetchone()
    assert rows <= 9 * per_day + batch


def test_young_rows_are_scanned_only_once_for_each_new_row(path: Path) -> None:
    locks = worker_locks.KeyLocks("bank-b", TOPIC)
    scans = 0
    with closing(sqlite3.connect(path)) as db:
        drive(adapter_of(db), db, locks.take("sqlite", [delivered(1, 1, key) for key in range(4 * key_locks.PAGE)]))
        while locks.begin_cleaning():
            drive(adapter_of(db), db, locks.clean("sqlite"))
            scans += 1
    assert scans == 4
