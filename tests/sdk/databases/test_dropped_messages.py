"""A bound session that ends with neither a commit nor a rollback says that its messages are lost."""

import gc
from contextlib import suppress

import pytest
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from tallymq import AsyncTally, Tally

pytestmark = pytest.mark.usefixtures("unlogged_call_sites")

WARNING = "published a message that was not sent"


@pytest.mark.parametrize(
    ("steps", "warnings"),
    [
        ("commit publish close", 1),
        ("commit publish reset", 1),
        ("commit publish fail", 1),
        ("commit publish forget", 1),
        ("publish close publish close", 1),
        ("publish savepoint undo close", 1),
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
                case "forget":
                    session = None
                    gc.collect()
                case _:
                    getattr(session, step)()
    engine.dispose()
    assert sum(WARNING in each and __file__ in each for each in caplog.messages) == warnings


async def test_an_async_session_names_the_line_too(memory_broker, path, caplog):
    engine = create_async_engine(f"sqlite+aiosqlite:///{path}")
    sessions = async_sessionmaker(engine)
    async with AsyncTally(memory_broker.url, service="bank", database=sessions) as tally:
        tally.bind(sessions)
        async with sessions() as session:
            await tally.publish(session, "users", 1)
            await session.rollback()
            await session.commit()
            await tally.publish(session, "users", 2)
    await engine.dispose()
    assert sum(WARNING in each and __file__ in each for each in caplog.messages) == 1
