"""A shipment is one publish. Each row enters its topic once, wherever a relay dies or freezes, and for however long."""

import asyncio
import contextlib
import sqlite3

import pytest

from tallymq import OutcomeUnknown, Tally
from tallymq._base.records import outgoing
from tallymq._outbox import leases, rows, schedule
from tallymq._outbox.pacing import PAUSE_S_MAX, Pacing
from tallymq._outbox.shipping import Tenure
from tallymq._produce.engine import Engine
from tallymq.exceptions import refusal_error
from tests.support.sdk.banks import ask
from tests.support.sdk.outbox import ROWS, Seen, numbers_of, outbox_client, put, shipped_bodies, spend
from tests.support.sdk.relay import every_dialect
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.usefixtures("quick_retries")

LOCKS = f"SELECT COUNT(*) FROM tallymq_relay WHERE token = {leases.LOCKED}"
EXPIRE = "UPDATE tallymq_relay SET until_ms = 0 WHERE producer_group = 'bank'"


def do(path, sql):
    with contextlib.closing(sqlite3.connect(path, timeout=WAIT_S)) as connection, connection:
        connection.execute(sql)


def copy(path, target):
    with contextlib.closing(sqlite3.connect(path)) as old, contextlib.closing(sqlite3.connect(target)) as new:
        old.backup(new)
    return target


def drain(broker, path):
    with outbox_client(broker, path) as tally:
        tally.start()
        wait_for("the rows to be shipped", lambda: ask(path, ROWS) == [(0,)], WAIT_S)


def test_a_shipment_needs_no_transaction_and_a_closed_relay_leaves_no_lock(memory_broker, path):
    with outbox_client(memory_broker, path) as tally:
        spend(tally, path, "transfers", 1, "k")
    assert (shipped_bodies(memory_broker), memory_broker.transactions(), ask(path, LOCKS)) == ([1], [], [(0,)])


@pytest.mark.sample(1, rest="long")
@every_dialect
@pytest.mark.parametrize("when", ["before", "after"])
def test_a_relay_that_wakes_after_its_successor_has_shipped_repeats_nothing(memory_broker, db, freeze, when):
    def send(*numbers):
        db.run(rows.defer("bank", [outgoing("transfers", each, key="k") for each in numbers]))

    def start():
        tally = stack.enter_context(Tally(memory_broker.url, group="bank", checker=db.url, mode="outbox"))
        tally.start()
        return tally

    frozen, thawed = freeze(when)
    send(1, 2)
    with contextlib.ExitStack() as stack:
        start()
        assert frozen.wait(WAIT_S)
        send(3)
        db.do(EXPIRE)
        with start():
            wait_for("the successor", lambda: not db.count("tallymq_outbox"), WAIT_S)
        send(4)
        thawed.set()
        wait_for("the first relay", lambda: not db.count("tallymq_outbox"), WAIT_S)
    assert (shipped_bodies(memory_broker), db.ask(LOCKS)) == ([1, 2, 3, 4], [(0,)])


@pytest.fixture
def crashed(path, tmp_path, freeze):
    """Return the database as a relay leaves it that is killed after its first frame was stored."""

    def crash(broker):
        frozen, thawed = freeze("after")
        with outbox_client(broker, path) as tally:
            tally.start()
            assert frozen.wait(WAIT_S)
            left = copy(path, tmp_path / "crashed.db")
            thawed.set()
        do(left, EXPIRE)
        return left

    return crash


def test_a_shard_remembers_a_shipment_for_longer_than_any_window(memory_broker, path, crashed):
    put(path, "bank", ("transfers", 1, ""))
    left = crashed(memory_broker)
    memory_broker.advance(2 * 86_400)
    drain(memory_broker, left)
    assert shipped_bodies(memory_broker) == [1]


def test_a_new_row_with_the_id_of_a_shipped_one_is_sent(memory_broker, path, crashed):
    put(path, "bank", ("transfers", 1, "k"))
    left = crashed(memory_broker)
    do(left, f"UPDATE tallymq_outbox SET record = x'{outgoing('transfers', 2, key='k').record.hex()}'")
    drain(memory_broker, left)
    assert shipped_bodies(memory_broker) == [1, 2]


def test_rows_wait_while_a_successor_lacks_the_grant_for_their_topic(memory_broker, path, crashed, monkeypatch, caplog):
    async def deny(*_):
        raise refusal_error("PERMISSION_DENIED")

    put(path, "bank", ("transfers", 1, "k"))
    left = crashed(memory_broker)
    with monkeypatch.context() as patch:
        patch.setattr(Tenure, "fence", deny)
        with outbox_client(memory_broker, left) as tally:
            tally.start()
            wait_for("the warning", lambda: "topic transfers wait in the outbox" in caplog.text, WAIT_S)
    drain(memory_broker, left)
    assert shipped_bodies(memory_broker) == [1]


def test_rejected_rows_and_blocked_ones_do_not_keep_the_lease_locked(memory_broker, path, crashed):
    put(path, "others", ("blocked", 0, "k"))
    put(path, "bank", ("transfers", 1, "k"), ("blocked", 2, "k"), ("denied", 3, "k"))
    do(path, "UPDATE tallymq_outbox SET refusal = 'PERMISSION_DENIED' WHERE topic = 'denied'")
    with outbox_client(memory_broker, left := crashed(memory_broker)) as tally:
        tally.start()
        wait_for("the lease", lambda: (ask(left, ROWS), ask(left, LOCKS)) == ([(3,)], [(0,)]), WAIT_S)


def test_an_idle_relay_unlocks_the_lease_of_a_dead_one(memory_broker, path, crashed):
    put(path, "bank", ("transfers", 1, "k"))
    do(left := crashed(memory_broker), "DELETE FROM tallymq_outbox")
    assert ask(left, LOCKS) == [(1,)]
    with outbox_client(memory_broker, left) as tally:
        tally.start()
        wait_for("the lease", lambda: ask(left, LOCKS) == [(0,)], WAIT_S)


def test_a_successor_finds_the_rows_on_every_shard_of_a_topic_that_has_grown(cluster, topic, path, crashed):
    put(path, "bank", *((topic, [key, 0], key) for key in ("", *"abcdefgh")))
    left = crashed(cluster)
    with Tally(cluster.url) as tally:
        tally.admin.update_topic(topic, queues=16)
        put(left, "bank", (topic, ["a", 1], "a"))
        drain(cluster, left)
        assert tally.admin.describe_topic(topic).messages == 10


def test_a_database_that_was_restored_to_an_earlier_token_ships_its_rows(memory_broker, path):
    for number in range(3):
        put(path, "bank", ("transfers", number, "k"))
        drain(memory_broker, path)
        do(path, f"UPDATE tallymq_relay SET token = {50 - 25 * number}")
    assert shipped_bodies(memory_broker) == [0, 1, 2]


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("is_locked", [True, False])
def test_a_copy_of_the_database_does_not_make_a_shard_forget_the_original(
    memory_broker, path, crashed, tmp_path, is_locked
):
    put(path, "bank", ("transfers", 1, "k"))
    left = crashed(memory_broker)
    staging = copy(left if is_locked else path, tmp_path / "staging.db")
    put(staging, "bank", ("transfers", 2, "k"))
    drain(memory_broker, staging)
    drain(memory_broker, left)
    assert shipped_bodies(memory_broker) == [1, 2]


def test_a_successor_unlocks_the_lease_although_rows_of_a_paused_topic_wait(memory_broker, path, crashed):
    put(path, "bank", ("transfers", 1, "k"))
    put(left := crashed(memory_broker), "bank", ("transfers", 2, "k"))
    with Tally(memory_broker.url) as operator:
        operator.admin.update_topic("transfers", paused=True)
    with outbox_client(memory_broker, left) as tally:
        tally.start()
        wait_for("the lease", lambda: (ask(left, ROWS), ask(left, LOCKS)) == ([(1,)], [(0,)]), WAIT_S)


def test_polls_commit_nothing_while_all_rows_are_blocked(db):
    db.run(rows.defer("bank", [outgoing("t", b"")]))
    tenure = Tenure(None, db.run(leases.acquire("sqlite", "bank", "a")), frozenset())
    tokens = [db.run(tenure.advance("sqlite", ["t"], (), False)) and tenure.round.token for _ in range(4)]
    assert tokens == [2, 3, 3, 3]


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_shipment_with_an_unknown_outcome_is_stored_once(memory_broker, path, monkeypatch, is_stored):
    ship = Engine.ship

    async def unanswered(*arguments):
        monkeypatch.setattr(Engine, "ship", ship)
        await (ship(*arguments) if is_stored else asyncio.sleep(0))
        raise OutcomeUnknown("No answer came in time.")

    monkeypatch.setattr(Engine, "ship", unanswered)
    put(path, "bank", *(("transfers", [number, "x" * 200_000], "k") for number in range(3)))
    drain(memory_broker, path)
    assert [number for number, _ in shipped_bodies(memory_broker)] == [0, 1, 2]


def test_rows_are_not_set_aside_while_a_server_is_too_old_for_them(memory_broker, path, monkeypatch):
    ship = Engine.ship

    async def too_old(*_):
        monkeypatch.setattr(Engine, "ship", ship)
        raise refusal_error("UPGRADE_UNFINISHED")

    monkeypatch.setattr(schedule, "PAUSE_S", 0.05)
    monkeypatch.setattr(Engine, "ship", too_old)
    put(path, "bank", ("transfers", 1, "k"))
    drain(memory_broker, path)
    assert shipped_bodies(memory_broker) == [1]


def test_only_the_row_at_fault_is_set_aside(cluster, topic, path, monkeypatch):
    monkeypatch.setattr(schedule, "LINGER_S", 0.0)
    cluster.create_topic(ordered := f"{topic}-key", order="key")
    put(path, "bank", *((ordered, ["k", number], "" if number == 5 else "k") for number in range(9)))
    with outbox_client(cluster, path) as tally, Seen(cluster, ordered) as seen:
        tally.start()
        assert numbers_of(seen.wait(8)) == {"k": [0, 1, 2, 3, 4, 6, 7, 8]}
        wait_for("one row", lambda: ask(path, "SELECT row_id, refusal FROM tallymq_outbox") == [(6, "KEY_MISSING")])


@every_dialect
def test_a_round_that_is_repeated_or_superseded_changes_nothing(db):
    db.run(rows.defer("bank", [outgoing("t", b"")] * 3))
    first = db.run(leases.acquire(db.dialect, "bank", "a"))
    second = db.run(leases.advance(db.dialect, first, leases.Published([first.rows[0].number])))
    published = leases.Published([second.rows[0].number])
    assert db.run(leases.advance(db.dialect, first, published)) is None
    db.do(EXPIRE)
    successor = db.run(leases.acquire(db.dialect, "bank", "b"))
    assert (successor.unfenced, successor.source, successor.token > second.token) == ({"t"}, first.source, True)
    assert db.run(leases.advance(db.dialect, second, published)) is None
    db.run(leases.release(db.dialect, second, published, has_doubt=False))
    assert (db.count("tallymq_outbox"), db.ask(LOCKS)) == (2, [(1,)])


def test_a_relay_gathers_only_while_a_round_for_each_row_would_fill_a_core():
    pacing, now_s, pause_s, pauses = Pacing(), 0.0, 0.0, []
    for rate in (100, 5_000, 100):
        for _ in range(50):
            now_s += (interval_s := 0.01 + pause_s)
            pause_s = pacing.pause_s(now_s, round(rate * interval_s), 0.004)
        pauses.append(pause_s)
    assert pauses == [0, PAUSE_S_MAX, 0]
    assert pacing.pause_s(now_s + 0.01, 1, 0.5) == 0
