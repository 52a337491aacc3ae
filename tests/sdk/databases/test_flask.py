"""Flask-SQLAlchemy's `db.session` as the client's database."""

from contextlib import nullcontext, suppress

import pytest
from flask import Flask, current_app, g
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import event

from tallymq import ConfigurationError, Retry, Step, Tally
from tests.support.sdk import adapters
from tests.support.waiting import DEADLINE_S, wait_for

pytestmark = pytest.mark.long


class Shop:
    """An extension with one model. Its applications share a database, unless they are given another."""

    def __init__(self, url):
        self.url = url
        self.apps = []
        self.db = db = SQLAlchemy()

        class Credit(db.Model):
            id = db.Column(db.Integer, primary_key=True)
            note = db.Column(db.String(20))

        self.Credit = Credit

    def create_app(self, url=None):
        app = Flask(__name__)
        app.config["SQLALCHEMY_DATABASE_URI"] = url or self.url
        self.db.init_app(app)
        self.apps.append(app)
        return app

    def add(self, note):
        self.db.session.add(self.Credit(note=note))

    def notes(self):
        with self.apps[0].app_context():
            return sorted(each.note for each in self.Credit.query)


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.needs_postgres)])
def shop(request, tmp_path):
    if request.param == "sqlite":
        made = Shop(f"sqlite:///{tmp_path}/shop.db?timeout=60")
    else:
        made = Shop(adapters.postgres_bank(request.getfixturevalue("postgres")).url("psycopg"))
    yield made
    for app in made.apps:
        with app.app_context():
            made.db.drop_all()
            made.db.engine.dispose()


@pytest.fixture
def tally(request, shop, memory_broker):
    """A client that is created before its application, as beside `db = SQLAlchemy()`."""
    with Tally(memory_broker.url, service="shop", database=shop.db.session, **getattr(request, "param", {})) as made:
        made.bind(shop.db.session)
        with shop.create_app().app_context():
            shop.db.create_all()
        made.migrate()
        yield made


def deliver(tally, place, *bodies):
    for body in bodies:
        tally.publish("transfers", body, key="same")
    tally.start()
    place.wait_until_idle(DEADLINE_S)
    place.advance(5)
    place.wait_until_idle(DEADLINE_S)


@pytest.mark.parametrize("context", ["given", "inner", "request", "other application"])
def test_the_applications_own_code_takes_effect_once(shop, tally, memory_broker, context):
    app = shop.apps[0]
    enter = {
        "given": nullcontext,
        "inner": app.app_context,
        "request": app.test_request_context,
        "other application": lambda: shop.create_app().app_context(),
    }[context]
    commits = []
    event.listen(shop.db.session, "after_commit", lambda _session: commits.append(g.get("attempt")))

    @tally.consumer("transfers", retry=Retry(2, "1s"), start_at="earliest")
    def credit(message, session):
        g.attempt = message.attempt
        connection = session.connection()
        with enter():
            assert shop.Credit.query.count() == 0
        with enter():
            assert shop.db.session.connection() is connection
            shop.add("credit")
            tally.publish(shop.db.session, "receipts", 1)
            shop.db.session.commit()
        assert message.attempt == 2

    deliver(tally, memory_broker, "a")
    assert shop.notes() == ["credit"]
    assert list(filter(None, commits)) == [2]
    assert len(memory_broker.messages("receipts")) == 1


def test_each_message_of_a_group_commit_has_its_own_context(shop, tally, memory_broker):
    sessions = set()
    ended = []

    @shop.apps[0].teardown_appcontext
    def tear_down(_error):
        ended.extend(g.get("users", []))
        shop.db.session.rollback()

    @event.listens_for(shop.db.session, "before_flush")
    def sign(session, *_others):
        for each in session.new:
            each.note = "".join(g.users)

    @tally.consumer("transfers", group_commit=10, concurrency=1, start_at="earliest")
    def credit(message, session):
        sessions.add(session)
        g.setdefault("users", []).append(message.text())
        shop.add("")

    deliver(tally, memory_broker, *"abcdef")
    assert shop.notes() == sorted(ended) == list("abcdef")
    assert len(sessions) < 6


@pytest.mark.parametrize(
    ("tally", "rolls_back"), [({}, False), ({}, True), ({"guard": False}, False)], indirect=["tally"]
)
def test_the_work_of_a_failed_inner_context_never_commits(shop, tally, memory_broker, caplog, rolls_back):
    @tally.consumer("transfers", retry=Retry(1), start_at="earliest")
    def credit(_message, session):
        try:
            with current_app.app_context():
                shop.add("unfinished")
                raise KeyError
        except KeyError:
            if rolls_back:
                session.rollback()
            with current_app.app_context():
                shop.add("failed")
                shop.db.session.commit()

    deliver(tally, memory_broker, "a")
    assert shop.notes() == (["failed"] if rolls_back else [])
    assert ("unfinished work cannot commit" in caplog.text) != rolls_back


@pytest.mark.parametrize("tally", [{"inbox_keep": "30d"}, {"mode": "outbox"}], indirect=True, ids=["pruned", "outbox"])
def test_a_saga_runs_on_the_applications_session(shop, tally):
    saga = tally.saga("order", [Step("reserve", group="shop")])
    saga.on_done(lambda _saga, _session: shop.add("done"))
    tally.consumer("reserve")(lambda _message, _session: shop.add("reserved"))
    tally.start()
    with shop.apps[0].app_context():
        saga.start(shop.db.session, {})
        shop.db.session.commit()
    wait_for("the saga", lambda: shop.notes() == ["done", "reserved"])


def test_the_client_does_not_guess_its_application(memory_broker, tmp_path):
    shop = Shop(f"sqlite:///{tmp_path}/first.db")
    with Tally(memory_broker.url, service="shop", database=shop.db.session) as early:
        with pytest.raises(ConfigurationError, match="init_app"):
            early.start()
        first = shop.create_app()
        shop.create_app(f"sqlite:///{tmp_path}/second.db")
        with pytest.raises(ConfigurationError, match="several Flask applications"):
            early.start()
    with first.app_context():
        tally = Tally(memory_broker.url, service="shop", database=shop.db.session)
    tally.migrate()
    assert [each.name for each in tmp_path.glob("*.db")] == ["first.db"]


def dry_run(shop):
    with current_app.app_context():
        shop.add("discarded")


def remove_inside(shop):
    with current_app.app_context():
        shop.add("discarded")
        shop.db.session.remove()
        shop.db.session.commit()


def roll_back_inside(shop):
    shop.add("kept")
    with suppress(ConfigurationError), current_app.app_context():
        shop.db.session.rollback()


def commit_inside(shop):
    shop.add("discarded")
    with current_app.app_context():
        shop.db.session.commit()
    shop.db.session.rollback()


@pytest.mark.parametrize("work", [dry_run, remove_inside, roll_back_inside, commit_inside])
def test_uncommitted_work_cannot_pass_between_contexts(shop, tally, memory_broker, caplog, work):
    @tally.consumer("transfers", retry=Retry(1), start_at="earliest")
    def credit(_message, _session):
        work(shop)
        shop.add("credit")

    deliver(tally, memory_broker, "a")
    assert shop.notes() == []
    assert "unfinished work cannot commit" in caplog.text


@pytest.mark.parametrize("options", [{}, {"group_commit": 10}], ids=["single", "group"])
def test_a_context_that_the_handler_never_pops_ends_with_the_transaction(shop, tally, memory_broker, caplog, options):
    ended = []
    shop.apps[0].teardown_appcontext(lambda _error: ended.extend(g.get("notes", [])))

    @tally.consumer("transfers", retry=Retry(1), concurrency=1, start_at="earliest", **options)
    def credit(message, _session):
        current_app.app_context().push()
        g.notes = [message.text()]
        shop.add(message.text())

    deliver(tally, memory_broker, *"abc")
    assert shop.notes() == sorted(ended) == list("abc")
    assert "failed" not in caplog.text


@pytest.mark.parametrize("commits_first", [False, True])
def test_a_commit_in_a_handlers_block_calls_after_commit_once(shop, tally, memory_broker, commits_first):
    indexed = []

    @event.listens_for(shop.db.session, "before_commit")
    def collect(session):
        session.info["new"] = [each.note for each in session.new]

    event.listen(shop.db.session, "after_commit", lambda session: indexed.append(session.info.get("new")))

    @tally.consumer("transfers", retry=Retry(2, "1s"), start_at="earliest")
    def credit(message, session):
        if commits_first:
            session.commit()
        with tally.transaction(shop.db.session) as tx:
            shop.add("credit")
            session.commit()
            tx.publish("receipts", 1)
        assert message.attempt == 2

    deliver(tally, memory_broker, "a")
    assert shop.notes() == ["credit"]
    assert list(filter(None, indexed)) == [["credit"]]
    assert len(memory_broker.messages("receipts")) == 1


def test_a_failed_contexts_work_is_not_excused_by_a_later_rollback(shop, tally, memory_broker):
    @tally.consumer("transfers", retry=Retry(1), group_commit=10, concurrency=1, start_at="earliest")
    def credit(message, session):
        with suppress(KeyError), current_app.app_context():
            shop.add("unfinished")
            raise KeyError
        if message.text() == "a":
            session.commit()
            session.rollback()
        elif message.text() == "b":
            session.begin_nested().rollback()
        elif message.text() == "d":
            session.rollback()
        shop.add(message.text())

    deliver(tally, memory_broker, *"abcd")
    assert shop.notes() == ["d"]
