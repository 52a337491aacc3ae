"""A transaction that commits after a failed `publish()` logs an error, once for each call site."""

import contextlib

import pytest

from tests.support.sdk.adapter_clients import Running, client, only
from tests.support.sdk.adapters import done, entered
from tests.support.sdk.driver_params import ALL_ADAPTERS, kit_fixture

pytestmark = [pytest.mark.usefixtures("django_project"), pytest.mark.sample(1, rest="long")]

UNENCODABLE = {"secret": object()}
SCRIPTS = pytest.mark.parametrize(
    ("script", "errors"), [("fail", 1), ("publish fail", 1), ("fail publish", 0), ("undone", 0), ("fail undone", 1)]
)

kit = kit_fixture(ALL_ADAPTERS)


@pytest.fixture(autouse=True)
def _new_process(monkeypatch):
    monkeypatch.setattr("tallymq._base.call_sites._logged", set())


def logged(caplog):
    return [(each.levelname, each.args[0], each.args[2]) for each in caplog.records if "failed to publish" in each.msg]


async def run(script, publish, savepoint):
    for step in script.split():
        with contextlib.suppress(TypeError):
            async with entered(savepoint()) if step == "undone" else contextlib.nullcontext():
                await done(publish("out", 1 if step == "publish" else UNENCODABLE))


@SCRIPTS
@only("sqlite3", "sqlalchemy-asyncsession-aiosqlite")
async def test_in_a_block(kit, memory_broker, caplog, script, errors):
    async with Running(client(kit, memory_broker), kit) as tally, kit.open() as db:
        for _again in range(2):
            async with entered(tally.transaction(db)) as tx:
                await run(script, tx.publish, tx.savepoint)
    assert logged(caplog) == [("ERROR", __file__, "TypeError")] * errors


@SCRIPTS
@only("sqlalchemy-session-pysqlite")
async def test_in_a_bound_session(kit, memory_broker, caplog, script, errors):
    async with Running(client(kit, memory_broker), kit) as tally:
        with kit.sessions() as db:
            await run(script, lambda *message: tally.publish(db, *message), db.begin_nested)
            db.commit()
    assert logged(caplog) == [("ERROR", __file__, "TypeError")] * errors


@only("aiosqlite", "sqlalchemy-asyncsession-aiosqlite")
async def test_in_a_group_the_next_message_excuses_nothing(kit, memory_broker, caplog):
    tally = client(kit, memory_broker)

    @tally.consumer("in", group="bank", group_commit=10, concurrency=1)
    async def handle(message, db):
        await run(message.text(), lambda *message: tally.publish(db, *message), None)

    for script in ("fail", "publish"):
        await tally.publish("in", script, key="it")
    async with Running(tally, kit):
        await memory_broker.until_idle()
    assert logged(caplog) == [("ERROR", __file__, "TypeError")]


@SCRIPTS
@pytest.mark.parametrize("django_bank", ["default"], indirect=True)
def test_in_django(django_bank, caplog, script, errors):
    from tallymq.django import atomic, publish

    with atomic():
        for step in script.split():
            with contextlib.suppress(TypeError), atomic() if step == "undone" else contextlib.nullcontext():
                publish("transfers", 1 if step == "publish" else UNENCODABLE)
    assert logged(caplog) == [("ERROR", __file__, "TypeError")] * errors
