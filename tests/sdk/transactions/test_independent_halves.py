"""With `independent_halves` each message has its own marker row and decision, and the database decides them alike."""

import asyncio
import contextlib
import secrets
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from typing import Any

import aiosqlite
import psycopg
import pytest

from tallymq import AsyncTally, Decision, Message, Tally
from tallymq._base.records import message_id
from tallymq._db.adapter import adapter_of, drive
from tallymq._db.txn_table import fence
from tallymq.databases import schema
from tallymq.exceptions import ConfigurationError, Refused, SimulatedCrash
from tallymq.memory import Broker
from tests.support.faulty_broker import FaultyBroker, Frame
from tests.support.sdk.adapters import postgres_bank
from tests.support.sdk.banks import ask, balance
from tests.support.sdk.brokers import Place
from tests.support.sdk.cross_shard import WAIT_S, WITHDRAW, bodies, transfer
from tests.support.servers import Postgres
from tests.support.waiting import wait_for

PROGRAM = Path(__file__).parents[1] / "halves_program.py"


@pytest.fixture
def broker() -> Iterator[FaultyBroker]:
    with FaultyBroker() as made:
        yield made


def client(broker: Broker, path: Path, **options: Any) -> Tally:
    return Tally(broker.url, group="bank", database=f"sqlite:///{path}", independent_halves=True, **options)


def states(broker: Broker) -> list[str]:
    return [each.state for each in broker.transactions()]


def run_checks(broker: Broker) -> None:
    broker.advance(6.1)
    broker.wait_until_idle(WAIT_S)


def test_each_message_has_a_marker_and_a_decision_and_all_share_a_frame(broker: FaultyBroker, lilei: Path) -> None:
    kinds = []

    async def note(frame: Frame) -> None:
        kinds.append(frame.request.WhichOneof("request"))
        await frame.deliver()

    broker.on_frame = note
    with client(broker, lilei) as tally:
        ids = transfer(tally, lilei, ["a", "b"])
        broker.wait_until_idle(WAIT_S)
        assert ask(lilei, "SELECT txn_id FROM tallymq_txn ORDER BY txn_id") == [(each,) for each in sorted(ids)]
    numbers = {message.id: message.json()["n"] for name in "ab" for message in broker.messages(name)}
    assert [numbers[each] for each in ids] == list(range(9))
    assert states(broker) == ["committed"] * 9
    assert kinds == ["prepare", "decide"]
    assert ask(lilei, "SELECT txn_id FROM tallymq_txn") == []


async def test_the_async_client_has_the_option(broker: Broker, lilei: Path) -> None:
    async with (
        AsyncTally(broker.url, group="bank", database=f"sqlite:///{lilei}", independent_halves=True) as tally,
        aiosqlite.connect(lilei) as db,
    ):
        async with tally.transaction(db) as tx:
            tx.publish("a", {"n": 0})
            tx.publish("b", {"n": 1})
        await broker.until_idle(WAIT_S)
    assert states(broker) == ["committed"] * 2


@pytest.mark.parametrize(("step", "sent"), [("prepared", []), ("database_commit", list(range(9)))])
def test_after_a_crash_the_checks_decide_all_alike(broker: Broker, lilei: Path, step: Any, sent: list[int]) -> None:
    with client(broker, lilei) as tally:
        broker.crash_after(step)
        with pytest.raises(SimulatedCrash):
            transfer(tally, lilei, ["a", "b"])
        assert len(broker.in_doubt()) == 9
        run_checks(broker)
    assert bodies(broker) == sent
    assert broker.in_doubt() == []


@pytest.mark.long
@pytest.mark.parametrize("backend", ["node"], indirect=True)
def test_checks_commit_the_rest_after_a_kill_between_the_decisions(backend: Place, lilei: Path) -> None:
    names = [f"t-{secrets.token_hex(6)}" for _ in range(3)]
    for name in names:
        backend.create_topic(name)

    def decided() -> list[tuple[str, str]]:
        return [(state, by.partition(":")[0]) for name in names for state, by in backend.states(name)]

    killed = subprocess.run([sys.executable, PROGRAM, backend.url, lilei, *names], timeout=WAIT_S, check=False)
    assert killed.returncode == -signal.SIGKILL
    assert [state for state, _ in decided()] == ["committed", "in doubt", "in doubt"]
    with Tally(backend.url, group="halves", database=f"sqlite:///{lilei}") as successor:
        successor.start()
        wait_for("the checks", lambda: all(state != "in doubt" for state, _ in decided()))
    assert decided() == [("committed", "call"), ("committed", "check"), ("committed", "check")]
    assert balance(lilei) == 900


@pytest.mark.needs_postgres
def test_a_fence_row_for_one_message_rolls_all_back(broker: FaultyBroker, postgres: Postgres) -> None:
    bank = postgres_bank(postgres)
    bank.prepare()

    async def fence_second(frame: Frame) -> None:
        broker.on_frame = Frame.deliver
        identity = frame.request.prepare.identity
        with psycopg.connect(bank.url(), autocommit=True) as checker:
            second = message_id(identity.instance, identity.sequence, 1)
            drive(adapter_of(checker), checker, fence("postgresql", [second]))
        await frame.deliver()

    def send() -> None:
        with bank.connect() as db, tally.transaction(db) as tx:
            db.execute(WITHDRAW)
            for name in "aba":
                tx.publish(name, {"n": 0})

    with Tally(broker.url, group="bank", database=bank.url(), independent_halves=True) as tally:
        broker.on_frame = fence_second
        with pytest.raises(psycopg.errors.UniqueViolation):
            send()
        broker.wait_until_idle(WAIT_S)
    assert states(broker) == ["rolled back"] * 3
    assert bank.ask("SELECT state FROM tallymq_txn") == [(schema.ABORTED,)]
    assert bank.balance() == 1_000


def test_a_refused_message_rolls_the_others_back(broker: Broker, lilei: Path) -> None:
    broker.create_topic("b", order="key")
    with client(broker, lilei) as tally, closing(sqlite3.connect(lilei)) as db:
        with pytest.raises(Refused), tally.transaction(db) as tx:  # noqa: PT012 - the block's end raises
            db.execute(WITHDRAW)
            tx.publish("a", {"n": 0})
            tx.publish("b", {"n": "has no key"})
        broker.wait_until_idle(WAIT_S)
    assert states(broker) == ["rolled back"]
    assert balance(lilei) == 1_000


def test_a_key_keeps_its_order_if_its_first_decision_is_lost(broker: FaultyBroker, lilei: Path) -> None:
    async def lose_first(frame: Frame) -> None:
        if frame.request.HasField("decide"):
            frame.request.decide.decisions[0].commit_bits = b"\x06"
        await frame.deliver()

    broker.create_topic("a", order="key")
    got: list[Message] = []
    with client(broker, lilei) as tally, closing(sqlite3.connect(lilei)) as db:
        tally.consumer("a", group="reader", inbox=False)(lambda message: got.append(message))
        tally.start()
        broker.on_frame = lose_first
        with tally.transaction(db) as tx:
            for number in range(10):
                # Three of these fill a frame.
                tx.publish("a", {"n": number, "filler": "x" * 70_000}, key="one")
        broker.wait_until_idle(WAIT_S)
        assert broker.in_doubt() == tx.message_ids[:1]
        assert got == []
        broker.on_frame = Frame.deliver
        run_checks(broker)
    assert [message.json()["n"] for message in got] == list(range(10))


def test_a_message_behind_a_delayed_one_of_its_key_keeps_the_coordinator(broker: Broker, lilei: Path) -> None:
    """A delayed message does not hold up its key while it is in doubt, so the next one could pass it."""
    with client(broker, lilei) as tally, closing(sqlite3.connect(lilei)) as db:
        with tally.transaction(db) as tx:
            tx.publish("a", {"n": 0}, key="one", delay=timedelta(seconds=1))
            tx.publish("a", {"n": 1}, key="one", delay=timedelta(seconds=1))
        broker.wait_until_idle(WAIT_S)
    assert states(broker) == ["committed"]


def test_savepoints_and_delays_apply_to_each_message(broker: Broker, lilei: Path) -> None:
    with client(broker, lilei) as tally, closing(sqlite3.connect(lilei)) as db:
        with tally.transaction(db) as tx:
            tx.publish("b", {"n": 0}, key="one")
            with contextlib.suppress(KeyError), tx.savepoint():
                tx.publish("a", {"n": 1})
                raise KeyError
            tx.publish("b", {"n": 2}, key="one", delay=timedelta(hours=1))
        broker.wait_until_idle(WAIT_S)
        assert bodies(broker) == [0]
        assert states(broker) == ["committed"] * 2
        broker.advance(3_601)
    assert bodies(broker) == [0, 2]


def test_a_handlers_messages_are_independent_too(broker: Broker, lilei: Path) -> None:
    with client(broker, lilei) as tally:

        @tally.consumer("in", group="bank")
        def forward(_message: Message, db: sqlite3.Connection) -> None:
            tally.publish(db, "a", {"n": 0})
            tally.publish(db, "b", {"n": 1})

        tally.start()
        tally.publish("in", 1)
        broker.wait_until_idle(WAIT_S)
    assert states(broker) == ["committed"] * 2


def test_a_check_function_for_any_topic_keeps_the_coordinator(broker: Broker, lilei: Path) -> None:
    with client(broker, lilei) as tally:
        tally.check("b")(lambda _half: Decision.COMMIT)
        transfer(tally, lilei, ["a", "b"])
        broker.wait_until_idle(WAIT_S)
    assert states(broker) == ["committed"]


def test_outbox_mode_stores_no_half_message(broker: Broker, lilei: Path) -> None:
    with client(broker, lilei, mode="outbox") as tally:
        transfer(tally, lilei, ["a", "b"])
        broker.wait_until_idle(WAIT_S)
    assert bodies(broker) == list(range(9))
    assert states(broker) == []


def test_unanswered_halves_that_went_by_the_outbox_are_visible_once(broker: FaultyBroker, lilei: Path) -> None:
    async def drop_reply(frame: Frame) -> None:
        broker.on_frame = Frame.deliver
        await frame.deliver_and_drop_reply()

    with client(broker, lilei, fallback="outbox", fallback_after_s=0.5) as tally:
        tally.start()
        broker.on_frame = drop_reply
        transfer(tally, lilei, ["a", "b"])
        wait_for("the outbox's messages", lambda: len(bodies(broker)) == 9)
        run_checks(broker)
    assert bodies(broker) == list(range(9))
    assert states(broker).count("rolled back") == 9


async def test_a_cancelled_block_rolls_all_back(broker: FaultyBroker, lilei: Path) -> None:
    async def send() -> None:
        async with tally.transaction(db) as tx:
            tx.publish("a", {"n": 0})
            tx.publish("b", {"n": 1})

    async def cancel_caller(frame: Frame) -> None:
        broker.on_frame = Frame.deliver
        sending.cancel()
        await asyncio.wait([sending])
        await frame.deliver()

    async with (
        AsyncTally(broker.url, group="bank", database=f"sqlite:///{lilei}", independent_halves=True) as tally,
        aiosqlite.connect(lilei) as db,
    ):
        broker.on_frame = cancel_caller
        sending = asyncio.create_task(send())
        await asyncio.wait([sending])
        await broker.until_idle(WAIT_S)
    assert states(broker) == ["rolled back"] * 2


@pytest.mark.usefixtures("django_project")
def test_django_has_the_option(broker: FaultyBroker) -> None:
    from django.test.utils import override_settings

    from tallymq.django import atomic, publish
    from tests.support.sdk.django import DjangoBank

    with override_settings(TALLYMQ={"URL": broker.url, "GROUP": "bank", "INDEPENDENT_HALVES": True}):
        bank = DjangoBank("default", broker)
        bank.prepare()
        with atomic():
            publish("a", {"n": 0})
            publish("b", {"n": 1})
        assert bank.settled() == [("committed", "call")] * 2


def test_the_option_is_a_flag() -> None:
    with pytest.raises(ConfigurationError, match="independent_halves is True or False"):
        Tally("memory://", independent_halves="no")  # type: ignore[arg-type]
