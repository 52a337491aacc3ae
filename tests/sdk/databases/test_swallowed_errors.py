"""A transaction does not commit after a failed `publish()`, unless a rollback has undone the failure."""

import contextlib

import pytest

from tallymq import ConfigurationError, Retry
from tests.support.sdk.adapter_clients import Running, books, client, end, only
from tests.support.sdk.adapters import ADD, done, entered
from tests.support.sdk.driver_params import ALL_ADAPTERS, kit_fixture

pytestmark = [pytest.mark.usefixtures("django_project"), pytest.mark.sample(1, rest="long")]

UNENCODABLE = {"secret": object()}
SCRIPTS = pytest.mark.parametrize(
    ("script", "commits"),
    [
        ("fail", False),
        ("publish fail", False),
        ("fail publish", False),
        ("fail undone", False),
        ("undone publish", True),
    ],
)

kit = kit_fixture(ALL_ADAPTERS)


def outcome(commits):
    return contextlib.nullcontext() if commits else pytest.raises(ConfigurationError, match="failed with TypeError")


async def run(script, publish, savepoint):
    for step in script.split():
        with contextlib.suppress(TypeError):
            async with entered(savepoint()) if step == "undone" else contextlib.nullcontext():
                await done(publish("out", 1 if step == "publish" else UNENCODABLE))


@SCRIPTS
@only("sqlite3", "sqlalchemy-asyncsession-aiosqlite")
async def test_in_a_block(kit, memory_broker, script, commits):
    async with Running(client(kit, memory_broker), kit) as tally, kit.open() as db:
        with outcome(commits):
            async with entered(tally.transaction(db)) as tx:
                await done(kit.run(db, ADD + "1"))
                await run(script, tx.publish, tx.savepoint)
        assert await books(kit, memory_broker) == (commits, commits)


@SCRIPTS
@only("sqlalchemy-session-pysqlite", "sqlalchemy-asyncsession-aiosqlite")
async def test_in_a_bound_session(kit, memory_broker, script, commits):
    async with Running(client(kit, memory_broker), kit) as tally:
        async with entered(kit.sessions()) as db:
            await done(kit.run(db, ADD + "1"))
            await run(script, lambda *message: tally.publish(db, *message), db.begin_nested)
            with outcome(commits):
                await done(db.commit())
        assert await books(kit, memory_broker) == (commits, commits)


@pytest.mark.parametrize("is_block", [True, False])
@only("sqlalchemy-session-pysqlite")
async def test_a_rollback_of_everything_undoes_the_failure(kit, memory_broker, is_block):
    async with Running(client(kit, memory_broker), kit) as tally, entered(kit.sessions()) as db:
        with tally.transaction(db) if is_block else contextlib.nullcontext():
            await run("fail", lambda *message: tally.publish(db, *message), None)
            await end(db, "rollback")
            kit.run(db, ADD + "1")
            await end(db, "commit")
        assert await books(kit, memory_broker) == (1, 0)


@only("aiosqlite", "sqlalchemy-asyncsession-aiosqlite")
async def test_in_a_group_only_the_message_with_the_failure_fails(kit, memory_broker):
    tally = client(kit, memory_broker)

    @tally.consumer("in", group="bank", group_commit=10, concurrency=1, retry=Retry(1))
    async def handle(message, db):
        await kit.run(db, ADD + "1")
        await run(message.text(), lambda *message: tally.publish(db, *message), None)

    for script in ("fail", "publish"):
        await tally.publish("in", script, key="it")
    async with Running(tally, kit):
        assert await books(kit, memory_broker) == (1, 1)
    (letter,) = memory_broker.dead_letters("in", "bank")
    assert "failed with TypeError" in letter.reason


@SCRIPTS
@pytest.mark.parametrize("is_djangos_block", [True, False])
@pytest.mark.parametrize("django_bank", ["default"], indirect=True)
def test_in_django(django_bank, is_djangos_block, script, commits):
    from django.db import transaction

    from tallymq.django import atomic, publish

    block = transaction.atomic if is_djangos_block else atomic
    with outcome(commits), block():
        django_bank.take()
        for step in script.split():
            with contextlib.suppress(TypeError), block() if step == "undone" else contextlib.nullcontext():
                publish("transfers", 1 if step == "publish" else UNENCODABLE)
    assert django_bank.bodies() == ["1"] * commits
    assert django_bank.balance() == 1_000 - 100 * commits
