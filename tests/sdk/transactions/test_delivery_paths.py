"""Sessions and transactions report the delivery path of their messages."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, sessionmaker

from tallymq import AsyncTally, ConfigurationError, DeliveryPath, Tally
from tests.support.nodes import Cluster
from tests.support.sdk.banks import Bank, ask

SUBTRACT = sqlalchemy.text("UPDATE account SET balance = balance - 1")


def options(path: Path, expected: DeliveryPath) -> dict[str, Any]:
    # A running service may be slow on a busy machine.
    after_s = 0.5 if expected is DeliveryPath.OUTBOX else 30
    return {"group": "bank", "checker": f"sqlite:///{path}", "fallback": "outbox", "fallback_after_s": after_s}


@pytest.fixture(params=[DeliveryPath.SERVICE, DeliveryPath.OUTBOX])
def expected(request: pytest.FixtureRequest) -> DeliveryPath:
    return request.param


@pytest.fixture
def url(request: pytest.FixtureRequest, expected: DeliveryPath, tmp_path: Path) -> str:
    """The URL of the running service, or of an unavailable one."""
    if expected is DeliveryPath.SERVICE:
        return request.getfixturevalue("cluster").url
    return Cluster.create(tmp_path / "away", node_count=1).url


def test_a_session_reports_its_delivery_path(url: str, expected: DeliveryPath, topic: str, bank: Bank) -> None:
    path = bank("lilei")
    sessions = sessionmaker(sqlalchemy.create_engine(f"sqlite:///{path}"))
    with Tally(url, timeout_s=60, **options(path, expected)) as tally, sessions() as session:
        tally.bind(sessions)
        assert tally.delivery_path(session) is None
        with session.begin():
            session.execute(SUBTRACT)
            tally.publish(session, topic, b"")
            with session.begin_nested():
                tally.publish(session, topic, b"")
            assert tally.delivery_path(session) is None
        assert tally.delivery_path(session) is expected
        with session.begin():
            tally.publish(session, topic, b"")
            assert tally.delivery_path(session) is None
            session.rollback()
        assert tally.delivery_path(session) is None
        with session.begin():
            tally.publish(session, topic, b"")
        assert tally.delivery_path(session) is expected
        with session.begin():
            # Without a message.
            session.execute(SUBTRACT)
        assert tally.delivery_path(session) is None
        with pytest.raises(ConfigurationError, match="not bound"):
            tally.delivery_path(Session())
    assert ask(path, "SELECT count(*) FROM tallymq_outbox") == [(3 if expected is DeliveryPath.OUTBOX else 0,)]


def test_an_async_session_reports_its_delivery_path(url: str, expected: DeliveryPath, topic: str, bank: Bank) -> None:
    path = bank("lilei")

    async def spend() -> DeliveryPath | None:
        engine = create_async_engine(f"sqlite+aiosqlite:///{path}")
        sessions = async_sessionmaker(engine)
        async with AsyncTally(url, timeout_s=60, **options(path, expected)) as tally, sessions() as session:
            tally.bind(sessions)
            session = sessions()
            async with session.begin():
                await session.execute(SUBTRACT)
                await tally.publish(session, topic, b"")
            way = tally.delivery_path(session)
            await session.close()
        await engine.dispose()
        return way

    assert asyncio.run(spend()) is expected
