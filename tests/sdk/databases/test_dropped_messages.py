"""A bound session that ends with neither a commit nor a rollback says that its messages are lost."""

import gc
from contextlib import suppress

import pytest
from flask import Flask, abort
from sqlalchemy import create_engine, text
from sqlalchemy.exc import OperationalError
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import scoped_session, sessionmaker

from tallymq import AsyncTally, ConfigurationError, Tally
from tests.support.sdk.sqlalchemy import Account

pytestmark = pytest.mark.usefixtures("unlogged_call_sites")

WARNING = "published a message that was not sent"


@pytest.mark.parametrize(
    ("steps", "warnings"),
    [
        ("commit publish fail", 1),
        ("commit publish forget", 1),
        ("publish refused publish refused", 1),
        ("publish savepoint undo refused", 1),
        ("publish rollback close", 0),
        ("savepoint publish undo close", 0),
        ("commit publish rollback close", 0),
        ("commit publish commit close", 0),
        ("publish fail", 0),
    ],
)
def test_only_a_message_that_is_dropped_unasked_is_reported(memory_broker, path, caplog, steps, warnings):
    engine = create_engine(f"sqlite:///{path}")
    sessions = sessionmaker(engine)
    with Tally(memory_broker.url, service="bank", database=sessions) as tally:
        tally.bind(sessions)
        session = sessions()
        for step in steps.split():
            match step:
                case "publish":
                    tally.publish(session, "users", 1)
                case "savepoint":
                    savepoint = session.begin_nested()
                case "undo":
                    savepoint.rollback()
                case "fail":
                    with suppress(KeyError), session:
                        raise KeyError
                case "refused":
                    with pytest.raises(ConfigurationError, match=f"{__file__}:.* was not sent"):
                        session.close()
                case "forget":
                    session = None
                    gc.collect()
                case _:
                    getattr(session, step)()
    engine.dispose()
    assert sum(WARNING in each and __file__ in each for each in caplog.messages) == warnings


@pytest.mark.parametrize(("ending", "has_committed"), [("close", False), ("close", True), ("reset", True)])
def test_a_message_that_no_commit_follows_raises_and_the_session_stays_usable(
    memory_broker, path, ending, has_committed
):
    engine = create_engine(f"sqlite:///{path}")
    sessions = sessionmaker(engine)
    with Tally(memory_broker.url, service="bank", database=sessions) as tally, sessions() as session:
        tally.bind(sessions)
        if has_committed:
            session.commit()
        tally.publish(session, "users", "dropped")
        session.execute(text("SELECT 1"))
        with pytest.raises(ConfigurationError, match=r"(?s)ended without committing it.*tally\.transaction"):
            getattr(session, ending)()
        assert engine.pool.checkedout() == 0
        tally.publish(session, "users", "sent")
        session.commit()
        memory_broker.wait_until_idle()
    engine.dispose()
    assert [each.text() for each in memory_broker.messages("users")] == ["sent"]


@pytest.mark.parametrize("steps", ["update publish", "publish update", "add publish", "publish add"])
@pytest.mark.parametrize("has_committed", [False, True])
def test_a_teardown_may_discard_changes_together_with_their_message(memory_broker, path, steps, has_committed):
    """As in Flask, which has handled the error of `abort(409)` before it removes the session."""
    engine = create_engine(f"sqlite:///{path}")
    scoped = scoped_session(sessionmaker(engine))
    actions = {
        "update": lambda: scoped.execute(text("UPDATE account SET balance = 0")),
        "add": lambda: scoped.add(Account(id="new", balance=0)),
        "publish": lambda: tally.publish(scoped, "users", 1),
    }
    with Tally(memory_broker.url, service="bank", database=engine) as tally:
        tally.bind(scoped)
        if has_committed:
            scoped.commit()
        for step in steps.split():
            actions[step]()
        scoped.remove()
        assert not scoped.registry.has()
    engine.dispose()


def test_a_view_that_only_reads_is_told_to_commit_or_to_roll_back(memory_broker, path, caplog):
    engine = create_engine(f"sqlite:///{path}")
    scoped = scoped_session(sessionmaker(engine))
    app = Flask(__name__)
    app.testing = True
    app.teardown_appcontext(lambda _error: scoped.remove())

    @app.get("/<how>")
    def view(how):
        scoped.execute(text("SELECT 1"))
        if how == "plain":
            tally.publish("users", how)
        tally.publish(scoped, "users", how)
        if how == "missing":
            scoped.rollback()
        if how in {"missing", "aborted"}:
            abort(404)
        scoped.commit()
        return ""

    with Tally(memory_broker.url, service="bank", database=engine) as tally:
        tally.bind(scoped)
        with pytest.raises(ConfigurationError, match=r"publish\(db, topic, body\) and commit"):
            app.test_client().get("/plain")
        assert app.test_client().get("/missing").status_code == 404
        with pytest.raises(ConfigurationError, match=r"call rollback\(\)"):
            app.test_client().get("/aborted")
        assert app.test_client().get("/advised").status_code == 200
        memory_broker.wait_until_idle()
    engine.dispose()
    assert [each.text() for each in memory_broker.messages("users")] == ["advised"]
    assert "Call commit() after the publish" in caplog.text


def test_a_block_tells_a_session_that_has_only_read_what_to_do(memory_broker, path):
    engine = create_engine(f"sqlite:///{path}")
    with Tally(memory_broker.url, service="bank", database=engine) as tally, sessionmaker(engine)() as session:
        session.execute(text("SELECT 1"))
        with pytest.raises(ConfigurationError, match=r"only read.*call commit\(\)"), tally.transaction(session):
            pytest.fail("the block has begun")
    engine.dispose()


@pytest.fixture
async def async_client(memory_broker, path):
    engine = create_async_engine(f"sqlite+aiosqlite:///{path}")
    sessions = async_sessionmaker(engine)
    async with AsyncTally(memory_broker.url, service="bank", database=sessions) as tally:
        tally.bind(sessions)
        yield tally, sessions
    await engine.dispose()


async def test_an_async_session_raises_too(async_client):
    tally, sessions = async_client
    with pytest.raises(ConfigurationError, match="ended without committing it"):
        async with sessions() as session:
            await tally.publish(session, "users", 1)


async def test_an_async_session_keeps_the_error_that_has_ended_its_changes(async_client, caplog):
    tally, sessions = async_client
    with pytest.raises(OperationalError):  # noqa: PT012
        async with sessions() as session:
            await session.commit()
            await tally.publish(session, "users", 1)
            await session.execute(text("UPDATE missing SET balance = 0"))
    assert sum(WARNING in each and __file__ in each for each in caplog.messages) == 1
