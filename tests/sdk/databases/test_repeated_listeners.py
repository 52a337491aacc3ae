"""A `before_commit` listener may run again for the client's commit, after the program's own."""

import itertools

import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.orm import sessionmaker

from tallymq import ConfigurationError, Tally
from tests.support.sdk.banks import balance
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
    """Return a function that runs a program whose listener publishes `events(session)`. It returns what is sent."""

    def run(program, events=lambda _session: (), **options):
        memory_broker.create_topic("out", 1)
        with Tally(memory_broker.url, service="bank", database=sessions, **options) as tally:
            event.listen(sessions, "before_commit", lambda db: [tally.publish(db, "out", each) for each in events(db)])
            if request.param == "bound block":
                tally.bind(sessions)
            if request.param == "handler":
                tally.consumer("transfers")(lambda message, db: program(db))
                tally.start()
                tally.publish("transfers", 1)
            else:
                with sessions() as db, tally.transaction(db):
                    program(db)
            memory_broker.wait_until_idle(DEADLINE_S)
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


@pytest.mark.parametrize(
    ("rule", "fees", "warns"),
    [(None, 2, True), ("skip_rerun", 1, False), ("rerun", 2, False), ("0.4", 1, False), ("0.5", 2, False)],
)
def test_a_repeated_run_that_writes_warns_until_a_rule_is_chosen(run, sessions, path, caplog, rule, fees, warns):
    event.listen(sessions, "before_commit", lambda db: kept_events(db) and db.execute(FEE))
    run(debit, listener_rule=rule)
    assert balance(path) == 900 - fees
    assert any("listener_rule" in each and __file__ in each for each in caplog.messages) == warns


@pytest.mark.parametrize("options", [{}, {"guard": "connection"}, {"listener_rule": "skip_rerun"}], ids=str)
def test_a_repeated_run_sends_no_message_twice(run, sessions, options):
    event.listen(sessions, "after_commit", drained_events)
    assert run(debit, kept_events, **options) == [50, 50]


def test_a_repeated_run_sends_what_was_added_since(run):
    assert run(lambda db: (debit(db), db.info["events"].extend([50, 7])), kept_events) == [50, 50, 50, 7]


def test_an_equal_event_that_follows_the_commit_is_sent_in_its_place(run, caplog):
    assert run(lambda db: (debit(db), db.info.update(events=[50, 7])), drained_events) == [50, 50, 50, 7]
    assert "listener_rule" not in caplog.text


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


def test_the_rule_of_0_5_sends_all_that_the_repeated_run_publishes(run):
    assert run(debit, kept_events, listener_rule="rerun") == [50] * 4


@pytest.mark.parametrize("guard", [True, "connection"])
def test_the_rule_of_0_5_finds_an_event_outside_the_session(run, guard):
    class Events(list):
        def __call__(self, _db):
            while self:
                yield self.pop()

    events = Events([1])
    assert run(lambda db: (db.commit(), events.append(2)), events, guard=guard, listener_rule="rerun") == [1, 2]


def test_equal_messages_of_two_commits_are_all_sent(run, caplog):
    assert run(lambda db: (debit(db), debit(db)), drained_events) == [50] * 4
    assert "same message" not in caplog.text


def test_a_repeat_that_differs_gets_a_warning(run, caplog):
    ids = itertools.count()
    run(debit, lambda db: [next(ids) for _ in kept_events(db)])
    assert "have written or published" in caplog.text


def test_events_that_outlast_a_commit_and_more_work_get_a_warning(run, caplog):
    run(lambda db: (debit(db), db.execute(FEE)), kept_events)
    assert "clear the published events in before_commit" in caplog.text


@pytest.mark.parametrize("options", [{"listener_rule": 0.4}, {"guard": "session"}, {"guard": 1}])
def test_an_unknown_choice_is_refused(options):
    with pytest.raises(ConfigurationError, match=f"{next(iter(options))} is"):
        Tally("memory://", **options)
