"""A session's commit sends its messages. Rolling back a savepoint discards only that savepoint's messages."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.engine import Engine
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, sessionmaker

from tallymq import AsyncTally, ConfigurationError, DeliveryPath, Tally, UnknownTopic
from tallymq.proto import admin_pb2
from tests.support.nodes import Cluster
from tests.support.sdk.banks import ask, balance
from tests.support.sdk.sqlalchemy import Account, begin_by_ourselves
from tests.support.sdk.transactions import bodies, transactions, wait_decided
from tests.support.waiting import wait_for

COMMITTED = admin_pb2.TRANSACTION_STATE_COMMITTED
ROLLED_BACK = admin_pb2.TRANSACTION_STATE_ROLLED_BACK


@pytest.fixture
def engine(path: Path) -> Iterator[Engine]:
    made = create_engine(f"sqlite:///{path}")
    begin_by_ourselves(made)
    yield made
    made.dispose()


@pytest.fixture
def tally(cluster: Cluster, engine: Engine) -> Iterator[Tally]:
    with Tally(cluster.url, group="orm", checker=engine) as made:
        yield made


@pytest.fixture
def sessions(tally: Tally, engine: Engine) -> sessionmaker[Session]:
    maker = sessionmaker(engine)
    tally.bind(maker)
    return maker


@pytest.mark.usefixtures("quick_marker_deletion")
def test_a_commit_sends_and_cleans_up(
    cluster: Cluster, topic: str, tally: Tally, sessions: sessionmaker[Session], path: Path
) -> None:
    with sessions.begin() as session:
        session.get_one(Account, "it").balance -= 100
        tally.publish(session, topic, "one", key="k")
        tally.publish(session, topic, "two")
    assert balance(path) == 900
    assert bodies(cluster, topic, 2) == ["one", "two"]
    wait_for("markers deleted", lambda: not ask(path, "SELECT * FROM tallymq_txn"))


def test_a_rollback_never_calls_the_service(
    cluster: Cluster, topic: str, tally: Tally, sessions: sessionmaker[Session], path: Path
) -> None:
    with sessions() as session:
        session.get_one(Account, "it").balance = 0
        tally.publish(session, topic, "dropped")
        session.rollback()
        # The session is closed without a commit and reused. Its earlier messages must not be sent with later ones.
        tally.publish(session, topic, "dropped too")
        with pytest.raises(ConfigurationError, match="ended without committing it"):
            session.close()
        tally.publish(session, topic, "kept")
        session.commit()
    assert balance(path) == 1_000
    assert [each.topic for each in transactions(cluster, topic)] == [topic]
    assert bodies(cluster, topic, 1) == ["kept"]


def test_a_savepoint_rolled_back_takes_only_its_own_messages(
    cluster: Cluster, topic: str, tally: Tally, sessions: sessionmaker[Session]
) -> None:
    with sessions.begin() as session:
        tally.publish(session, topic, "outer")
        with session.begin_nested():
            tally.publish(session, topic, "released")
        first = session.begin_nested()
        tally.publish(session, topic, "lost")
        with session.begin_nested():
            tally.publish(session, topic, "lost, though released inside")
        first.rollback()
        with pytest.raises(IntegrityError), session.begin_nested():  # noqa: PT012
            tally.publish(session, topic, "lost by a failed flush")
            session.execute(text("INSERT INTO account VALUES ('it', 1)"))
        tally.publish(session, topic, "after")
        assert transactions(cluster, topic) == []
    assert bodies(cluster, topic, 3) == ["after", "outer", "released"]


def test_a_half_that_cannot_be_stored_fails_the_commit(
    cluster: Cluster, topic: str, tally: Tally, sessions: sessionmaker[Session], path: Path
) -> None:
    session = sessions()
    session.get_one(Account, "it").balance = 0
    tally.publish(session, topic, "stored and rolled back")
    tally.publish(session, "no-such-topic", "refused")
    with pytest.raises(UnknownTopic):
        session.commit()
    session.rollback()
    session.close()
    assert balance(path) == 1_000


def test_a_commit_that_fails_after_the_halves_is_left_to_the_check(
    cluster: Cluster, topic: str, tally: Tally, sessions: sessionmaker[Session], path: Path
) -> None:
    def fail(_session: Session) -> None:
        raise LookupError

    session = sessions()
    session.get_one(Account, "it").balance = 0
    tally.publish(session, topic, "in doubt")
    # Registered after the SDK's listener, so it fails once the halves are stored and the markers written.
    event.listen(session, "before_commit", fail)
    with pytest.raises(LookupError):
        session.commit()
    session.close()
    decided = wait_for("a decision", lambda: [each for each in transactions(cluster, topic) if each.decided_by])
    assert (decided[0].decided_by, balance(path)) == ("check", 1_000)
    assert ask(path, "SELECT state FROM tallymq_txn") == [(2,)]


def test_a_block_whose_session_cannot_be_written_stores_nothing(
    cluster: Cluster, topic: str, tally: Tally, engine: Engine
) -> None:
    with Session(engine) as session, pytest.raises(IntegrityError), tally.transaction(session) as tx:  # noqa: PT012
        session.add(Account(id="it", balance=0))
        tx.publish(topic, "never stored")
    assert transactions(cluster, topic) == []


def test_an_unbound_session_is_rejected(tally: Tally, engine: Engine, topic: str) -> None:
    with Session(engine) as session, pytest.raises(ConfigurationError, match="not bound"):
        tally.publish(session, topic, "x")
    with pytest.raises(ConfigurationError):
        tally.bind(async_sessionmaker())


def test_a_checker_of_sessions_is_refused(cluster: Cluster, engine: Engine) -> None:
    with pytest.raises(ConfigurationError, match="the engine"):
        Tally(cluster.url, group="orm", checker=sessionmaker(engine))
    tally = Tally(cluster.url, group="orm", checker=lambda: Session(engine))
    with tally, pytest.raises(ConfigurationError, match="the engine"):
        tally.start()


async def test_async_sessions_send_on_commit(cluster: Cluster, topic: str, path: Path) -> None:
    engine = create_async_engine(f"sqlite+aiosqlite:///{path}")
    maker: async_sessionmaker[AsyncSession] = async_sessionmaker(engine)
    async with AsyncTally(cluster.url, group="orm-async", checker=engine) as tally:
        tally.bind(maker)
        async with maker.begin() as session:
            (await session.get_one(Account, "it")).balance -= 100
            tally.publish(session, topic, "noted without await")
            await tally.publish(session, topic, "noted with await")
        with pytest.raises(KeyError):  # noqa: PT012
            async with maker.begin() as session:
                tally.publish(session, topic, "dropped")
                raise KeyError
    await engine.dispose()
    assert balance(path) == 900
    assert await asyncio.to_thread(bodies, cluster, topic, 2) == ["noted with await", "noted without await"]


def test_what_the_session_holds_is_written_before_the_markers(
    topic: str, tally: Tally, sessions: sessionmaker[Session], engine: Engine
) -> None:
    said: list[str] = []

    @event.listens_for(engine, "before_cursor_execute")
    def note(_connection: object, _cursor: object, sql: str, *_others: object) -> None:
        if "tallymq_txn" in sql or "account" in sql:
            said.append(" ".join(sql.split()[:3]))

    with sessions.begin() as session:
        account = session.get_one(Account, "it")
        tally.publish(session, topic, "published first")
        account.balance -= 100
        said.clear()
    assert [sql.split()[0] for sql in said[:2]] == ["UPDATE", "INSERT"]
    assert said[0].startswith("UPDATE account")
    assert said[1] == "INSERT INTO tallymq_txn"


def test_a_savepoint_released_while_committing_decides_nothing(
    cluster: Cluster, topic: str, tally: Tally, sessions: sessionmaker[Session], path: Path
) -> None:
    def fail_after_a_savepoint(session: Session) -> None:
        if session.in_nested_transaction():
            return
        with session.begin_nested():
            session.execute(text("UPDATE account SET balance = 0"))
        raise LookupError

    session = sessions()
    session.get_one(Account, "it").balance = 0
    tally.publish(session, topic, "never")
    # Registered after the SDK's listener, so the commit fails once the halves are stored and the markers written.
    event.listen(session, "before_commit", fail_after_a_savepoint)
    with pytest.raises(LookupError):
        session.commit()
    session.close()
    decided = wait_for("a decision", lambda: [each for each in transactions(cluster, topic) if each.decided_by])
    assert (decided[0].decided_by, decided[0].state) == ("check", ROLLED_BACK)
    assert balance(path) == 1_000


def test_what_hooks_publish_while_the_session_commits_goes_out(
    cluster: Cluster, topic: str, tally: Tally, sessions: sessionmaker[Session], path: Path
) -> None:
    """The commit flushes twice, because the second flush writes what the first one's hook added."""

    @event.listens_for(sessions, "after_flush")
    def report(session: Session, _context: object) -> None:
        for each in session.new:
            tally.publish(session, topic, each.id)
            if each.id == "first":
                session.add(Account(id="second", balance=0))

    with sessions.begin() as session:
        session.add(Account(id="first", balance=0))
    assert bodies(cluster, topic, 2) == ["first", "second"]
    assert ask(path, "SELECT count(*) FROM account") == [(3,)]


def test_what_is_published_too_late_for_the_commit_fails_it(
    cluster: Cluster, topic: str, tally: Tally, sessions: sessionmaker[Session], path: Path
) -> None:
    # Registered after the SDK's listener, which found no messages to prepare.
    @event.listens_for(sessions, "before_commit")
    def publish(session: Session) -> None:
        tally.publish(session, topic, "too late")

    with pytest.raises(ConfigurationError, match="committing already"), sessions.begin() as session:
        session.get_one(Account, "it").balance = 0
    assert balance(path) == 1_000


def test_a_commit_that_failed_may_be_made_again_and_sends_once(
    cluster: Cluster, topic: str, tally: Tally, sessions: sessionmaker[Session], path: Path
) -> None:
    problems = [LookupError("before there was a message"), LookupError("when its half was stored")]

    @event.listens_for(sessions, "before_commit")
    def fail_twice(_session: Session) -> None:
        if problems:
            raise problems.pop(0)

    with sessions() as session:
        session.get_one(Account, "it").balance = 900
        with pytest.raises(LookupError, match="before"):
            session.commit()
        tally.publish(session, topic, "once")
        with pytest.raises(LookupError, match="stored"):
            session.commit()
        session.commit()
    assert (balance(path), bodies(cluster, topic, 1)) == (900, ["once"])
    assert len(transactions(cluster, topic)) == 1


def test_savepoints_left_open_go_with_the_commit_and_so_do_their_messages(
    cluster: Cluster, topic: str, tally: Tally, sessions: sessionmaker[Session], path: Path
) -> None:
    with sessions.begin() as session:
        tally.publish(session, topic, "outside")
        session.begin_nested()
        session.get_one(Account, "it").balance = 900
        tally.publish(session, topic, "within one")
        session.begin_nested()
        tally.publish(session, topic, "within two")
    with sessions() as session:
        session.begin_nested()
        tally.publish(session, topic, "by commit()")
        session.commit()
    assert balance(path) == 900
    assert bodies(cluster, topic, 4) == ["by commit()", "outside", "within one", "within two"]


async def test_async_sessions_publish_in_hooks_and_savepoints_left_open(
    cluster: Cluster, topic: str, path: Path
) -> None:
    engine = create_async_engine(f"sqlite+aiosqlite:///{path}")
    begin_by_ourselves(engine.sync_engine)
    maker: async_sessionmaker[AsyncSession] = async_sessionmaker(engine)
    async with AsyncTally(cluster.url, group="orm-async", checker=engine) as tally:
        tally.bind(maker)

        @event.listens_for(maker.kw["sync_session_class"], "after_flush")
        def report(session: Session, _context: object) -> None:
            tally.publish(session, topic, "by a hook")

        async with maker.begin() as session:
            await session.begin_nested()
            tally.publish(session, topic, "within a savepoint")
            session.add(Account(id="another", balance=0))
    await engine.dispose()
    assert await asyncio.to_thread(bodies, cluster, topic, 2) == ["by a hook", "within a savepoint"]


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("order", [(0, 1), (1, 0), (1, 1)])
def test_a_session_bound_more_than_once_sends_once(
    cluster: Cluster, topic: str, tally: Tally, engine: Engine, order: tuple[int, int]
) -> None:
    general = type("General", (Session,), {})
    maker = sessionmaker(engine, class_=general)
    for each in order:
        tally.bind((general, maker)[each])
    with maker.begin() as session:
        tally.publish(session, topic, "once")
    assert bodies(cluster, topic, 1) == ["once"]
    assert len(transactions(cluster, topic)) == 1
    assert tally.delivery_path(session) is DeliveryPath.SERVICE


def test_two_clients_on_one_session_send_what_is_theirs(
    cluster: Cluster, topic: str, tally: Tally, sessions: sessionmaker[Session], engine: Engine
) -> None:
    with Tally(cluster.url, group="other", checker=engine) as other:
        other.bind(sessions)
        with sessions.begin() as session:
            tally.publish(session, topic, "orm")
            other.publish(session, topic, "other")
    assert bodies(cluster, topic, 2) == ["orm", "other"]
    assert sorted(each.producer_group for each in transactions(cluster, topic)) == ["orm", "other"]


@pytest.mark.parametrize(("commits", "left"), [(True, 900), (False, 1_000)])
@pytest.mark.parametrize("way", ["session", "block"])
@pytest.mark.sample(2, rest="long")
def test_a_session_in_an_outer_transaction_sends_nothing_before_that_ends(
    cluster: Cluster,
    topic: str,
    tally: Tally,
    sessions: sessionmaker[Session],
    engine: Engine,
    path: Path,
    commits: bool,
    left: int,
    way: str,
) -> None:
    with engine.connect() as connection, connection.begin() as outer:
        session = sessions(bind=connection)
        if way == "session":
            session.get_one(Account, "it").balance = 900
            tally.publish(session, topic, "")
            session.commit()
        else:
            with tally.transaction(session) as tx:
                session.get_one(Account, "it").balance = 900
                tx.publish(topic, "")
        if not commits:
            outer.rollback()
    decided = wait_decided(cluster, topic)
    expected = (COMMITTED, "check") if commits else (ROLLED_BACK, "call")
    assert (decided.state, decided.decided_by, balance(path)) == (*expected, left)


def test_a_client_closed_while_a_session_commits_fails_no_commit(
    cluster: Cluster, topic: str, tally: Tally, sessions: sessionmaker[Session], engine: Engine, path: Path
) -> None:
    # The halves are stored and the markers written, so only the database decides the outcome from here on.
    event.listen(engine, "commit", lambda _connection: tally.close())
    with sessions.begin() as session:
        session.get_one(Account, "it").balance = 900
        tally.publish(session, topic, "")
    with Tally(cluster.url, group="orm", checker=f"sqlite:///{path}") as other:
        other.start()
        decided = wait_decided(cluster, topic)
    assert (decided.state, decided.decided_by, balance(path)) == (COMMITTED, "check", 900)
