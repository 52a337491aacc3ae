"""Rolling back a savepoint of a bound session discards only the savepoint's messages.

The catalogue's program `savepoints` shows this on every other driver. It has no async session on psycopg.
"""

from contextlib import suppress

from sqlalchemy import text

from tests.support.sdk.adapter_clients import Running, only
from tests.support.sdk.adapters import SUBTRACT
from tests.support.sdk.driver_params import ALL_ADAPTERS, kit_fixture
from tests.support.waiting import WAIT_S

kit = kit_fixture(ALL_ADAPTERS)


@only("sqlalchemy-asyncsession-psycopg")
async def test_what_was_published_in_a_savepoint_goes_with_it(kit, memory_broker):
    async with Running(kit.client(memory_broker.url, group="bank-a", checker=kit.where), kit) as tally:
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
        await memory_broker.until_idle(WAIT_S)
        sent = {message.text() for message in memory_broker.messages("transfers")}
        assert sent == {"before", "within another", "after"}
        assert {each.state for each in memory_broker.transactions()} == {"committed"}
    assert kit.bank.balance() == 900
