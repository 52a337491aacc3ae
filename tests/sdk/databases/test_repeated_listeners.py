"""A `before_commit` listener runs again for the client's commit, unless that could only repeat its work."""

from types import SimpleNamespace

import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.orm import sessionmaker

from tallymq import ConfigurationError, Retry, Tally
from tests.support.sdk.banks import balance
from tests.support.sdk.sqlalchemy import Account
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.usefixtures("unlogged_call_sites"), pytest.mark.sample(1, rest="long")]

DEBIT = text("UPDATE account SET balance = balance - 100")
FEE = text("UPDATE account SET balance = balance - 1")


@pytest.fixture
def sessions(path):
    engine = create_engine(f"sqlite:///{path}", connect_args={"timeout": DEADLINE_S})
    yield sessionmaker(engine)
    engine.dispose()


@pytest.fixture(params=["block", "bound block", "handler"])
def run(request, memory_broker, sessions):
    """Return a function that runs a program whose listener publishes `events(session)`. It returns what is sent.

    The reason of a handler's dead letter is raised, like the error of a block.
    """

    def run(program, events=lambda _session: (), **options):
        memory_broker.create_topic("out", 1)
        with Tally(memory_broker.url, service="bank", database=sessions, **options) as tally:
            event.listen(sessions, "before_commit", lambda db: [tally.publish(db, "out", each) for each in events(db)])
            if request.param == "bound block":
                tally.bind(sessions)
            if request.param == "handler":
                tally.consumer("transfers", retry=Retry(1))(lambda message, db: program(db))
                tally.start()
                tally.publish("transfers", 1)
            else:
                with sessions() as db, tally.transaction(db):
                    program(db)
            memory_broker.wait_until_idle(DEADLINE_S)
        if request.param == "handler" and (letters := memory_broker.dead_letters("transfers", "bank")):
            raise ConfigurationError(letters[0].reason)
        return [each.json() for each in memory_broker.messages("out")]

    return run


def debit(db):
    db.execute(DEBIT)
    db.info.setdefault("events", []).extend([50, 50])
    db.commit()
    db.info["note"] = "debited"


def kept_events(db):
    return db.info.get("events", ())


def drained_events(db):
    return db.info.pop("events", ())


def test_a_listener_writes_once_if_the_program_ends_with_its_commit(run, sessions, path):
    event.listen(sessions, "before_commit", lambda db: kept_events(db) and db.execute(FEE))
    run(debit)
    assert balance(path) == 899


def test_a_listener_runs_again_for_a_write_after_the_commit(run, sessions, path):
    event.listen(sessions, "before_commit", lambda db: kept_events(db) and db.execute(FEE))
    run(lambda db: (debit(db), db.execute(DEBIT)))
    assert balance(path) == 798


@pytest.mark.parametrize("has_after_commit", [False, True])
def test_an_event_that_follows_the_commit_is_sent_wherever_it_waits(run, sessions, path, has_after_commit):
    waiting = []
    event.listen(sessions, "before_commit", lambda db: kept_events(db) and db.execute(FEE))
    if has_after_commit:
        event.listen(sessions, "after_commit", lambda _db: None)
    assert run(lambda db: (debit(db), waiting.append(7)), lambda _db: [waiting.pop()] if waiting else []) == [7]
    assert balance(path) == 899


def test_a_listener_that_writes_runs_again_for_an_event_in_an_object_of_info(run):
    def program(db):
        db.info["work"] = SimpleNamespace(events=[])
        debit(db)
        db.info["work"].events.append(7)

    def events(db):
        db.execute(FEE)
        return [db.info["work"].events.pop()] if db.info["work"].events else []

    assert run(program, events) == [7]


def test_events_that_after_commit_clears_are_sent_once(run, sessions):
    event.listen(sessions, "after_commit", drained_events)
    assert run(debit, kept_events) == [50, 50]


def test_an_equal_event_that_follows_the_commit_is_sent_in_its_place(run):
    assert run(lambda db: (debit(db), db.info.update(events=[50, 7])), drained_events) == [50, 50, 50, 7]


def test_a_message_of_a_failed_commit_has_no_repeat(run):
    def events(db):
        yield from kept_events(db)
        divmod(1, db.info.pop("divisor", 1))

    def program(db):
        db.execute(DEBIT)
        db.commit()
        db.info.update(events=[100], divisor=0)
        with pytest.raises(ZeroDivisionError):
            db.commit()
        db.rollback()

    assert run(program, events) == [100]


def test_equal_messages_of_two_commits_are_all_sent(run, sessions):
    event.listen(sessions, "after_commit", drained_events)
    assert run(lambda db: (debit(db), debit(db)), drained_events) == [50] * 4


@pytest.mark.parametrize(
    "more", [lambda db: db.execute(FEE), lambda db: db.info["events"].append(7)], ids=["sql", "event"]
)
def test_events_that_would_be_published_twice_are_refused(run, sessions, path, more):
    event.listen(sessions, "after_commit", drained_events)
    with pytest.raises(ConfigurationError, match="published a message twice"):
        run(lambda db: (debit(db), more(db)), kept_events)
    assert balance(path) == 1_000


def open_two_accounts(db):
    for name in ("a", "b"):
        db.add(Account(id=name, balance=0))
        db.commit()


def test_a_listener_that_replaces_the_objects_for_after_commit_is_refused(run, sessions):
    def note_new(db):
        db.info["new"] = list(db.new)

    for listener in (lambda _db: None, note_new, lambda _db: None):
        event.listen(sessions, "before_commit", listener)
    event.listen(sessions, "after_commit", lambda db: db.info.pop("new", None))
    with pytest.raises(ConfigurationError, match=r"replaced what they had collected.*note_new \(.*test_repeated_l"):
        run(open_two_accounts)


def test_a_listener_that_adds_to_the_objects_for_after_commit_loses_none(run, sessions):
    indexed = []
    event.listen(sessions, "before_commit", lambda db: db.info.setdefault("new", []).extend(db.new))
    event.listen(sessions, "after_commit", lambda db: indexed.extend(db.info.pop("new", ())))
    run(open_two_accounts)
    assert len(indexed) == 2


@pytest.mark.parametrize("options", [{"guard": "connection"}, {"guard": 1}])
def test_an_unknown_choice_is_refused(options):
    with pytest.raises(ConfigurationError, match=f"{next(iter(options))} is"):
        Tally("memory://", **options)
