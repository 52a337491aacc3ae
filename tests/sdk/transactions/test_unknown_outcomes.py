"""An unknown outcome is not treated as a rollback: lost replies, commits in doubt, decisions queued at close."""

import asyncio
import contextlib
import sqlite3
from pathlib import Path

import aiosqlite
import grpc
import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session
from sqlalchemy.util import await_only

from tallymq import (
    AsyncTally,
    ClosedError,
    Decision,
    HalfMessage,
    OutcomeUnknown,
    Receipt,
    Tally,
    TallyError,
)
from tallymq._produce.batcher import Frame
from tallymq._produce.dispatch import Dispatcher
from tallymq.proto import admin_pb2, admin_pb2_grpc
from tests.support.nodes import Cluster
from tests.support.sdk.banks import Bank, ask, balance
from tests.support.sdk.transactions import received, transactions, wait_decided
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import DEADLINE_S, SHORT_PAUSE_S, wait_for

pytestmark = pytest.mark.long

COMMITTED = admin_pb2.TRANSACTION_STATE_COMMITTED


def dispatcher_of(tally: Tally | AsyncTally) -> Dispatcher:
    runtime = tally._runtime if isinstance(tally, AsyncTally) else tally._host._runtime
    assert runtime is not None
    return runtime.engine._dispatcher


async def wait_stored(cluster: Cluster, topic: str, count: int) -> None:
    """Ask the node directly, until the topic has that many messages."""
    async with AsyncTally(cluster.url) as direct, asyncio.timeout(DEADLINE_S):
        while (await direct.admin.describe_topic(topic)).messages < count:  # noqa: ASYNC110 - the node sends no event
            await asyncio.sleep(SHORT_PAUSE_S)


async def test_what_is_sent_again_is_stored_once(cluster: Cluster, topic: str, proxy: TcpProxy) -> None:
    receipts = []
    async with AsyncTally(proxy.url) as tally:
        for number in range(3):
            proxy.mute(after=b"unanswered")
            publishing = asyncio.create_task(tally.publish(topic, b"unanswered", key="one queue"))
            await wait_stored(cluster, topic, number + 1)
            assert not publishing.done()
            proxy.cut()
            receipts.append(await publishing)
    # A duplicate would have used an offset.
    assert [receipt.offset for receipt in receipts] == list(range(3))
    messages = await asyncio.to_thread(received, cluster, topic, 3)
    assert [message.id for message in messages] == [receipt.id for receipt in receipts]


async def test_an_unanswered_send_is_not_reported_as_failed(cluster: Cluster, topic: str) -> None:
    """The connection breaks after the node has stored the message, and no retry reaches the node."""
    with contextlib.ExitStack() as link:
        proxy = link.enter_context(TcpProxy(cluster.nodes[0].client_address))
        async with AsyncTally(proxy.url) as tally:
            await tally.start()
            proxy.mute(after=b"stored")
            publishing = asyncio.create_task(tally.publish(topic, b"stored", timeout_s=2.0))
            await wait_stored(cluster, topic, 1)
            link.close()
            with pytest.raises(OutcomeUnknown) as caught:
                await publishing
            assert not caught.value.definite
    assert [message.body for message in await asyncio.to_thread(received, cluster, topic, 1)] == [b"stored"]


async def test_what_was_not_sent_when_the_client_closed_is_not_sent_after(cluster: Cluster, topic: str) -> None:
    async with AsyncTally(cluster.url) as tally:
        await tally.publish(topic, b"finds the way", key="one queue")
        dispatcher = dispatcher_of(tally)
        engine = tally._runtime.engine if tally._runtime is not None else None
        assert engine is not None
        publishing = asyncio.create_task(tally.publish(topic, b"", key="one queue"))
        while not dispatcher._frames:  # noqa: ASYNC110 - the very turn in which it is given to the link
            await asyncio.sleep(0)
        (frame,) = dispatcher._frames.values()
        assert frame.address
        assert not frame.sent
        await engine.close()
        with pytest.raises(TallyError) as caught:
            await publishing
        assert caught.value.definite
    async with AsyncTally(cluster.url) as other:
        assert (await other.publish(topic, b"", key="one queue")).offset == 1


async def test_rerouting_omits_cancelled_callers(cluster: Cluster, topic: str) -> None:
    async with AsyncTally(cluster.url) as tally:
        await tally.publish(topic, b"finds the way", key="one queue")
        dispatcher = dispatcher_of(tally)
        place_anew = dispatcher._reroute
        tasks: list[asyncio.Task[Receipt]] = []

        def give_up_first(frame: Frame, name: str, error: TallyError) -> None:
            tasks[0].cancel()
            place_anew(frame, name, error)

        dispatcher._reroute = give_up_first
        # With the clock far behind, the first frame is rejected as late and its messages are resent in a new one.
        dispatcher._routes.clock._reported_ahead_ms = 0
        tasks += [asyncio.create_task(tally.publish(topic, b"", key="one queue")) for _ in range(2)]
        assert (await tasks[1]).offset == 1
        with pytest.raises(asyncio.CancelledError):
            await tasks[0]


def test_a_commit_in_doubt_is_left_to_the_check_and_not_rolled_back(cluster: Cluster, topic: str, bank: Bank) -> None:
    path = bank("lilei")

    class AnswerLost(sqlite3.Connection):
        def execute(self, sql: str, *parameters: object) -> sqlite3.Cursor:
            done = super().execute(sql, *parameters)
            if sql == "COMMIT":
                raise sqlite3.OperationalError("disk I/O error")
            return done

    with Tally(cluster.url, group="doubt", checker=f"sqlite:///{path}") as tally:
        tally.start()
        connection = sqlite3.connect(path, timeout=30, factory=AnswerLost, isolation_level=None)
        with contextlib.closing(connection):  # noqa: SIM117
            with pytest.raises(sqlite3.OperationalError), tally.transaction(connection) as tx:  # noqa: PT012
                connection.execute("UPDATE account SET balance = balance - 100")
                tx.publish(topic, "it committed")
        decided = wait_decided(cluster, topic)
    assert (decided.state, decided.decided_by, balance(path)) == (COMMITTED, "check", 900)


def fail_to_note(_session: Session) -> None:
    """Fail like a listener that writes a duplicate row to an audit database."""
    raise IntegrityError("INSERT INTO entry", None, sqlite3.IntegrityError("UNIQUE constraint failed"))


def test_a_session_that_fails_after_the_database_committed_rolls_no_message_back(
    cluster: Cluster, topic: str, path: Path
) -> None:
    engine = create_engine(f"sqlite:///{path}")
    with Tally(cluster.url, group="after", checker=engine) as tally, Session(engine) as session:
        tally.start()
        event.listen(session, "after_commit", fail_to_note)
        with pytest.raises(IntegrityError), tally.transaction(session) as tx:  # noqa: PT012
            session.execute(text("UPDATE account SET balance = balance - 100"))
            tx.publish(topic, "it committed")
        decided = wait_decided(cluster, topic)
    engine.dispose()
    assert (decided.state, decided.decided_by, balance(path)) == (COMMITTED, "check", 900)


async def test_an_async_session_that_fails_after_the_database_committed_rolls_no_message_back(
    cluster: Cluster, topic: str, path: Path
) -> None:
    engine = create_async_engine(f"sqlite+aiosqlite:///{path}")
    async with AsyncTally(cluster.url, group="after-async", checker=engine) as tally, AsyncSession(engine) as session:
        await tally.start()
        event.listen(session.sync_session, "after_commit", fail_to_note)
        with pytest.raises(IntegrityError):  # noqa: PT012
            async with tally.transaction(session) as tx:
                await session.execute(text("UPDATE account SET balance = balance - 100"))
                tx.publish(topic, "it committed")
        decided = await asyncio.to_thread(wait_decided, cluster, topic)
    await engine.dispose()
    assert (decided.state, decided.decided_by, balance(path)) == (COMMITTED, "check", 900)


def test_closing_sends_the_decisions_that_wait(
    cluster: Cluster, topic: str, bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = bank("lilei")
    monkeypatch.setattr("tallymq._transport.leaders.RETRY_S_MIN", 1.0)

    class LeaderForgotten(sqlite3.Connection):
        def execute(self, sql: str, *parameters: object) -> sqlite3.Cursor:
            if sql == "COMMIT":
                # Without a known leader, the decision waits for a route reply.
                dispatcher_of(tally)._routes.leaders.clear()
            return super().execute(sql, *parameters)

    # No check precedes the decision, however long it waits. If it is lost, a check follows once the client is gone.
    with Tally(cluster.url, group="drains", checker=f"sqlite:///{path}", check_after_s=60) as tally:
        connection = sqlite3.connect(path, timeout=30, factory=LeaderForgotten, isolation_level=None)
        with contextlib.closing(connection), tally.transaction(connection) as tx:
            connection.execute("UPDATE account SET balance = balance - 100")
            tx.publish(topic, b"")
    assert [(each.state, each.decided_by) for each in transactions(cluster, topic)] == [(COMMITTED, "call")]
    assert ask(path, "SELECT * FROM tallymq_txn") == []


def test_check_code_is_not_asked_while_the_database_transaction_is_open(
    cluster: Cluster, topic: str, bank: Bank
) -> None:
    asked: list[str] = []

    class Slow(sqlite3.Connection):
        def execute(self, sql: str, *parameters: object) -> sqlite3.Cursor:
            if sql == "COMMIT":
                wait_for("two checks", lambda: transactions(cluster, topic)[0].checks >= 2)
            return super().execute(sql, *parameters)

    path = bank("lilei")
    with Tally(cluster.url, group="open", checker=f"sqlite:///{path}") as tally:

        @tally.check(topic)
        def check(half: HalfMessage) -> Decision:
            asked.append(half.id)
            return Decision.ROLLBACK

        connection = sqlite3.connect(path, timeout=30, factory=Slow, isolation_level=None)
        with contextlib.closing(connection), tally.transaction(connection) as tx:
            connection.execute("UPDATE account SET balance = balance - 100")
            tx.publish(topic, b"")
        assert wait_decided(cluster, topic).state == COMMITTED
    assert asked == []


def test_a_check_that_comes_while_the_transaction_is_open_is_answered_without_the_database(
    cluster: Cluster, topic: str, bank: Bank
) -> None:
    """The fence would wait for the open transaction's lock or, worse, be inserted first."""
    path = bank("lilei")
    asked: list[str] = []
    meanwhile: list[str] = []

    class Checked(sqlite3.Connection):
        def execute(self, sql: str, *parameters: object) -> sqlite3.Cursor:
            if "tallymq_txn" in sql and ("txn_id IN" in sql or "IGNORE" in sql):
                asked.append(sql)
            return super().execute(sql, *parameters)

    def left_in_doubt() -> bool:
        found = transactions(cluster, topic)[0]
        with grpc.insecure_channel(cluster.nodes[0].client_address) as channel:
            request = admin_pb2.GetTransactionRequest(transaction_id=found.transaction_id)
            events = admin_pb2_grpc.AdminStub(channel).GetTransaction(request, timeout=30).events
        return any(event.kind == admin_pb2.TRANSACTION_EVENT_KIND_LEFT_IN_DOUBT for event in events)

    class Slow(sqlite3.Connection):
        def execute(self, sql: str, *parameters: object) -> sqlite3.Cursor:
            if sql == "COMMIT":
                wait_for("an answer that leaves it in doubt", left_in_doubt)
                meanwhile.extend(asked)
            return super().execute(sql, *parameters)

    def checker() -> sqlite3.Connection:
        return sqlite3.connect(path, timeout=30, factory=Checked, isolation_level=None, check_same_thread=False)

    with Tally(cluster.url, group="unasked", checker=checker) as tally:
        tally.start()
        connection = sqlite3.connect(path, timeout=30, factory=Slow, isolation_level=None)
        with contextlib.closing(connection), tally.transaction(connection) as tx:
            connection.execute("UPDATE account SET balance = balance - 100")
            tx.publish(topic, b"")
        assert meanwhile == []
        assert wait_decided(cluster, topic).state == COMMITTED


def test_the_markers_are_the_last_write_before_the_commit(cluster: Cluster, topic: str, bank: Bank) -> None:
    path: Path = bank("lilei")
    said: list[str] = []
    with Tally(cluster.url, group="last", checker=f"sqlite:///{path}") as tally:  # noqa: SIM117
        with contextlib.closing(sqlite3.connect(path, timeout=30)) as connection:
            connection.set_trace_callback(said.append)
            with tally.transaction(connection) as tx:
                tx.publish(topic, b"published first")
                connection.execute("UPDATE account SET balance = balance - 100")
    # SQLite reports the parts of a statement as comments.
    said = [sql for sql in said if not sql.startswith("--")]
    verbs = [sql.split()[0] for sql in said]
    assert verbs == ["BEGIN", "SAVEPOINT", "UPDATE", "RELEASE", "PRAGMA", "INSERT", "SELECT", "COMMIT"]
    assert "tallymq_txn" in said[-3]
    assert "pragma_synchronous" in said[-2]


@pytest.mark.parametrize("answer", ["came", "was lost"])
def test_a_client_closed_during_the_commit_leaves_it_to_the_check_and_says_nothing_else(
    cluster: Cluster, topic: str, bank: Bank, answer: str
) -> None:
    """The error "client is closed" would mean that nothing happened, and the caller would repeat the transfer."""
    path = bank("lilei")
    tally = Tally(cluster.url, group="closed", checker=f"sqlite:///{path}")

    class ClosesMeanwhile(sqlite3.Connection):
        def execute(self, sql: str, *parameters: object) -> sqlite3.Cursor:
            done = super().execute(sql, *parameters)
            if sql == "COMMIT":
                tally.close()
                if answer == "was lost":
                    raise sqlite3.OperationalError("disk I/O error")
            return done

    said = contextlib.nullcontext() if answer == "came" else pytest.raises(sqlite3.OperationalError)
    connection = sqlite3.connect(path, timeout=30, factory=ClosesMeanwhile, isolation_level=None)
    with contextlib.closing(connection), said, tally.transaction(connection) as tx:
        connection.execute("UPDATE account SET balance = balance - 100")
        tx.publish(topic, b"")
    with Tally(cluster.url, group="closed", checker=f"sqlite:///{path}") as other:
        other.start()
        decided = wait_decided(cluster, topic)
    assert (decided.state, decided.decided_by, balance(path)) == (COMMITTED, "check", 900)


async def test_an_async_client_closed_during_the_commit_does_the_same(cluster: Cluster, topic: str, bank: Bank) -> None:
    path = bank("lilei")
    tally = AsyncTally(cluster.url, group="closed-async", checker=f"sqlite:///{path}")
    loop = asyncio.get_running_loop()

    class ClosesMeanwhile(sqlite3.Connection):
        def execute(self, sql: str, *parameters: object) -> sqlite3.Cursor:
            done = super().execute(sql, *parameters)
            if sql == "COMMIT":
                # This runs on aiosqlite's thread while the event loop waits for it.
                asyncio.run_coroutine_threadsafe(tally.close(), loop).result(60)
            return done

    connecting = aiosqlite.connect(path, timeout=30, factory=ClosesMeanwhile)
    async with connecting as connection, tally.transaction(connection) as tx:
        await connection.execute("UPDATE account SET balance = balance - 100")
        tx.publish(topic, b"")
    async with AsyncTally(cluster.url, group="closed-async", checker=f"sqlite:///{path}") as other:
        await other.start()
        decided = await asyncio.to_thread(wait_decided, cluster, topic)
    assert (decided.state, decided.decided_by, balance(path)) == (COMMITTED, "check", 900)


async def test_an_async_client_closed_while_a_session_commits_fails_no_commit(
    cluster: Cluster, topic: str, bank: Bank
) -> None:
    path = bank("lilei")
    engine = create_async_engine(f"sqlite+aiosqlite:///{path}")
    sessions = async_sessionmaker(engine)
    tally = AsyncTally(cluster.url, group="closed-session", checker=f"sqlite:///{path}")
    tally.bind(sessions)
    # The halves are stored and the markers written, so only the database decides the outcome from here on.
    event.listen(engine.sync_engine, "commit", lambda _connection: await_only(tally.close()))
    async with sessions.begin() as session:
        await session.execute(text("UPDATE account SET balance = balance - 100"))
        tally.publish(session, topic, b"")
    await engine.dispose()
    async with AsyncTally(cluster.url, group="closed-session", checker=f"sqlite:///{path}") as other:
        await other.start()
        decided = await asyncio.to_thread(wait_decided, cluster, topic)
    assert (decided.state, decided.decided_by, balance(path)) == (COMMITTED, "check", 900)


@pytest.mark.parametrize("error", [None, KeyError("changed my mind")])
async def test_a_database_transaction_ends_though_its_async_client_was_closed(
    cluster: Cluster, topic: str, bank: Bank, error: Exception | None
) -> None:
    path = bank("lilei")
    tally = AsyncTally(cluster.url, group="ends", checker=f"sqlite:///{path}")
    async with aiosqlite.connect(path, timeout=30) as connection:
        with pytest.raises(ClosedError if error is None else KeyError):  # noqa: PT012
            async with tally.transaction(connection) as tx:
                await connection.execute("UPDATE account SET balance = 0")
                tx.publish(topic, b"")
                await tally.close()
                if error is not None:
                    raise error
        assert not connection.in_transaction
    assert (transactions(cluster, topic), balance(path)) == ([], 1_000)
