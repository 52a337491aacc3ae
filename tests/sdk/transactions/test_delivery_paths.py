"""Sessions say which way the messages of their last transaction went, as transaction() does."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, sessionmaker

from tallymq import AsyncTally, ConfigurationError, Tally, Way
from tests.sdk.conftest import Bank, ask
from tests.support.nodes import Cluster

SUBTRACT = sqlalchemy.text("UPDATE account SET balance = balance - 1")


def options(path: Path) -> dict[str, Any]:
    return {"group": "bank", "checker": f"sqlite:///{path}", "fallback": "outbox", "fallback_after_s": 0.5}


@pytest.fixture(params=[Way.SERVICE, Way.OUTBOX])
def expected(request: pytest.FixtureRequest) -> Way:
    return request.param


@pytest.fixture
def url(request: pytest.FixtureRequest, expected: Way, tmp_path: Path) -> str:
    """Of the service, or of one that is away."""
    if expected is Way.SERVICE:
        return request.getfixturevalue("cluster").url
    return Cluster.create(tmp_path / "away", node_count=1).url


def test_a_session_says_which_way_its_messages_went(url: str, expected: Way, topic: str, bank: Bank) -> None:
    path = bank("lilei")
    sessions = sessionmaker(sqlalchemy.create_engine(f"sqlite:///{path}"))
    with Tally(url, timeout_s=60, **options(path)) as tally, sessions() as session:
        tally.bind(sessions)
        assert tally.way(session) is None
        with session.begin():
            session.execute(SUBTRACT)
            tally.publish(session, topic, b"")
            with session.begin_nested():
                tally.publish(session, topic, b"")
            assert tally.way(session) is None
        assert tally.way(session) is expected
        with session.begin():
            tally.publish(session, topic, b"")
            assert tally.way(session) is None
            session.rollback()
        assert tally.way(session) is None
        with session.begin():
            tally.publish(session, topic, b"")
        assert tally.way(session) is expected
        with session.begin():
            # Without a message.
            session.execute(SUBTRACT)
        assert tally.way(session) is None
        with pytest.raises(ConfigurationError, match="not bound"):
            tally.way(Session())
    assert ask(path, "SELECT count(*) FROM tallymq_outbox") == [(3 if expected is Way.OUTBOX else 0,)]


def test_an_async_session_says_it_too(url: str, expected: Way, topic: str, bank: Bank) -> None:
    path = bank("lilei")

    async def spend() -> Way | None:
        engine = create_async_engine(f"sqlite+aiosqlite:///{path}")
        sessions = async_sessionmaker(engine)
        async with AsyncTally(url, timeout_s=60, **options(path)) as tally, sessions() as session:
            tally.bind(sessions)
            session = sessions()
            async with session.begin():
                await session.execute(SUBTRACT)
                await tally.publish(session, topic, b"")
            way = tally.way(session)
            await session.close()
        await engine.dispose()
        return way

    assert asyncio.run(spend()) is expected
