"""Rolling back a savepoint discards only its own messages, with every adapter that has sessions."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import text

from tallymq.memory import Broker
from tests.sdk import adapters
from tests.sdk.adapters import SUBTRACT, Kit
from tests.sdk.databases.test_adapters import WAIT_S, Running, bank_of, place  # noqa: F401 - fixtures
from tests.sdk.databases.test_sqlalchemy import begin_by_ourselves

SESSIONS = [
    *(name for name in adapters.SQLITE if "session" in name),
    *(pytest.param(name, marks=pytest.mark.needs_postgres) for name in adapters.POSTGRESQL if "session" in name),
    *(pytest.param(name, marks=pytest.mark.needs_mariadb) for name in adapters.MYSQL if "session" in name),
]


@pytest.fixture(params=SESSIONS)
async def kit(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Kit]:
    made = await adapters.make(request.param, bank_of(request, tmp_path, request.param))
    if made.bank.dialect == "sqlite":
        begin_by_ourselves(made.where.sync_engine if made.is_async else made.where)
    yield made
    await made.close()


async def awaiting(kit: Kit, tally: Any) -> None:
    async with kit.sessions.begin() as session:
        await session.execute(text(SUBTRACT))
        await tally.publish(session, "transfers", "before")
        with suppress(KeyError):
            async with session.begin_nested():
                await session.execute(text(SUBTRACT))
                await tally.publish(session, "transfers", "within")
                raise KeyError
        async with session.begin_nested():
            await tally.publish(session, "transfers", "within another")
        await tally.publish(session, "transfers", "after")


def blocking(kit: Kit, tally: Any) -> None:
    with kit.sessions.begin() as session:
        session.execute(text(SUBTRACT))
        tally.publish(session, "transfers", "before")
        with suppress(KeyError), session.begin_nested():
            session.execute(text(SUBTRACT))
            tally.publish(session, "transfers", "within")
            raise KeyError
        with session.begin_nested():
            tally.publish(session, "transfers", "within another")
        tally.publish(session, "transfers", "after")


async def test_what_was_published_in_a_savepoint_goes_with_it(kit: Kit, place: Broker) -> None:  # noqa: F811 - fixtures
    async with Running(kit.client(place.url, group="bank-a", checker=kit.where), kit) as tally:
        if kit.is_async:
            await awaiting(kit, tally)
        else:
            await asyncio.to_thread(blocking, kit, tally)
        await place.until_idle(WAIT_S)
        sent = {message.text() for message in place.messages("transfers")}
        assert sent == {"before", "within another", "after"}
        assert {each.state for each in place.transactions()} == {"committed"}
    assert kit.bank.balance() == 900
