"""The application's listeners on a bound session see the usual events, and what they publish is not lost."""

from collections.abc import Iterator

import pytest
from sqlalchemy import create_engine, event, update
from sqlalchemy.orm import Session, SessionTransaction, sessionmaker

from tallymq import ConfigurationError, DeliveryPath, Tally, Unavailable, UnknownTopic
from tallymq.memory import Broker
from tests.support.nodes import Cluster
from tests.support.sdk.banks import Bank
from tests.support.sdk.sqlalchemy import Account, begin_by_ourselves
from tests.support.sdk.transactions import bodies, transactions, wait_decided
from tests.support.waiting import wait_for

Place = tuple[Tally, "sessionmaker[Session]"]


@pytest.fixture
def place(cluster: Cluster, bank: Bank) -> Iterator[Place]:
    engine = create_engine(f"sqlite:///{bank('lilei')}")
    begin_by_ourselves(engine)
    with Tally(cluster.url, group="hooks", checker=engine) as tally:
        sessions = sessionmaker(engine)
        tally.bind(sessions)
        yield tally, sessions
    engine.dispose()


def test_a_commit_without_messages_shows_other_listeners_what_is_not_flushed(place: Place) -> None:
    _tally, sessions = place
    seen: list[str] = []

    @event.listens_for(sessions, "before_commit")
    def audit(session: Session) -> None:
        seen.extend(each.id for each in session.new)

    with sessions.begin() as session:
        session.add(Account(id="new", balance=0))
    assert seen == ["new"]


def test_a_listener_that_reopens_savepoints_does_not_block_the_commit(
    cluster: Cluster, topic: str, place: Place
) -> None:
    tally, sessions = place
    opened: list[SessionTransaction] = []
    with sessions.kw["bind"].connect() as connection, connection.begin():
        session = sessions(bind=connection)

        @event.listens_for(session, "after_transaction_end")
        def begin_again(session: Session, transaction: SessionTransaction) -> None:
            if transaction.nested and transaction.parent is not None and not transaction.parent.nested:
                assert len(opened) < 10
                opened.append(session.begin_nested())

        for body in ("one", "two"):
            session.begin_nested()
            tally.publish(session, topic, body)
            session.commit()
    assert bodies(cluster, topic, 2) == ["one", "two"]


def test_what_a_hook_publishes_to_no_topic_fails_the_commit_that_flushes(place: Place) -> None:
    tally, sessions = place

    @event.listens_for(sessions, "after_flush")
    def report(session: Session, _context: object) -> None:
        tally.publish(session, "no-such-topic", "refused")

    with pytest.raises(UnknownTopic), sessions.begin() as session:
        session.get_one(Account, "it").balance = 0
    with sessions() as session:
        assert session.get_one(Account, "it").balance == 1_000


def test_a_message_that_no_flush_stores_fails_the_commit(topic: str, place: Place, cluster: Cluster) -> None:
    """The hook removes every pending object from the session, so SQLAlchemy ends the flush without another event."""
    tally, sessions = place

    @event.listens_for(sessions, "before_flush")
    def turn_into_messages(session: Session, _context: object, _objects: object) -> None:
        for each in list(session.new):
            session.expunge(each)
            tally.publish(session, topic, each.id)

    with pytest.raises(ConfigurationError, match="too late"), sessions.begin() as session:
        session.add(Account(id="event", balance=0))
    assert transactions(cluster, topic) == []
    # If the flush precedes the commit, the message is sent with the commit.
    with sessions.begin() as session:
        session.add(Account(id="event", balance=0))
        session.flush()
    assert bodies(cluster, topic, 1) == ["event"]


def test_the_next_session_commits_nothing_of_a_rejected_one(place: Place) -> None:
    """Both sessions use the pool's only connection, and no engine listener begins their transactions."""
    tally, bound = place
    engine = create_engine(bound.kw["bind"].url, pool_size=1, max_overflow=0)
    sessions = sessionmaker(engine, class_=bound.class_)

    @event.listens_for(sessions, "before_flush")
    def turn_into_messages(session: Session, _context: object, _objects: object) -> None:
        for each in list(session.new):
            session.expunge(each)
            tally.publish(session, "t", each.id)

    with sessions() as session:
        session.execute(update(Account).values(balance=0))
        session.add(Account(id="event", balance=0))
        with pytest.raises(ConfigurationError, match="too late"):
            session.commit()
    with sessions() as session:
        session.execute(update(Account).values(balance=Account.balance + 1))
        session.commit()
        assert session.get_one(Account, "it").balance == 1_001
    engine.dispose()


def test_what_a_hook_publishes_in_a_savepoint_that_the_commit_releases_goes_out(
    cluster: Cluster, topic: str, place: Place
) -> None:
    tally, sessions = place

    @event.listens_for(sessions, "after_flush")
    def report(session: Session, _context: object) -> None:
        tally.publish(session, topic, "by a hook")

    with sessions.begin() as session:
        session.begin_nested()
        session.add(Account(id="new", balance=0))
    assert wait_decided(cluster, topic).decided_by == "check"
    assert bodies(cluster, topic, 1) == ["by a hook"]


def test_messages_published_at_commit_follow_an_earlier_one_into_the_outbox(bank: Bank) -> None:
    """The service comes back between two flushes of one commit, whose rows are not yet visible to others."""
    engine = create_engine(f"sqlite:///{bank('lilei')}")
    sessions = sessionmaker(engine)
    with Broker() as place, Tally(place.url, group="hooks", checker=engine, fallback="outbox") as tally:
        tally.bind(sessions)
        tally.start()
        runtime = tally._host._runtime
        assert runtime is not None
        found = runtime._outbox
        assert found is not None
        # The broker is up, so a round of the relay would end the outage before the test does.
        come_back, found.mark_available = found.mark_available, lambda _held_back: None

        @event.listens_for(sessions, "after_flush")
        def report(session: Session, _context: object) -> None:
            for account in (*session.new, *session.dirty):
                tally.publish(session, "t", account.balance, key=account.id)

        @event.listens_for(sessions, "after_flush_postexec")
        def change_again(session: Session, _context: object) -> None:
            account = session.get_one(Account, "new")
            if account.balance == 1:
                account.balance = 2
                come_back()

        found.mark_unavailable(Unavailable("It was away."))
        with sessions.begin() as session:
            session.add(Account(id="new", balance=1))
        assert tally.delivery_path(session) is DeliveryPath.OUTBOX
        arrived = wait_for("both", lambda: len(place.messages("t")) == 2 and place.messages("t"))
        assert [message.json() for message in sorted(arrived, key=lambda message: message.offset)] == [1, 2]
    engine.dispose()
