"""With `guard=False`, commits are real, and an early one is reported."""

import contextlib

import pytest

from tallymq import ConfigurationError, Retry, Tally
from tests.support.sdk.adapter_clients import Running, books, client, end
from tests.support.sdk.adapters import ADD, done, entered
from tests.support.sdk.driver_params import ALL_ADAPTERS, kit_fixture

kit = kit_fixture(ALL_ADAPTERS)


async def test_a_block_reports_its_early_commit_and_follows_savepoints(kit, memory_broker):
    async with Running(client(kit, memory_broker, guard=False), kit) as tally, kit.open() as db:
        async with entered(tally.transaction(db)) as tx:
            await done(kit.run(db, ADD + "1"))
            tx.publish("out", 1)
            with contextlib.suppress(KeyError):
                async with entered(tx.savepoint()):
                    tx.publish("out", 2)
                    raise KeyError
        with pytest.raises(ConfigurationError, match="may have committed") as raised:  # noqa: PT012
            async with entered(tally.transaction(db)) as tx:
                await done(kit.run(db, ADD + "10"))
                tx.publish("out", 10)
                await end(db, "commit")
        assert (await books(kit, memory_broker), raised.value.definite) == ((11, 1), False)


async def test_a_handler_that_commits_runs_singly_and_its_later_failure_is_logged(kit, memory_broker, caplog):
    tally = client(kit, memory_broker, guard=False)
    seen = []

    async def handle(message, db):
        await done(kit.run(db, ADD + message.text()))
        await end(db, "commit")
        seen.append(kit.bank.balance() - 1_000)
        if message.text() == "2":
            raise KeyError
        tally.publish(db, "out", message.json())

    tally.consumer("in", group="bank", concurrency=1, group_commit=10, retry=Retry(1))(kit.as_handler(handle))
    for amount in (1, 2, 4):
        await done(tally.publish("in", amount, key="it"))
    async with Running(tally, kit):
        assert (await books(kit, memory_broker), seen) == ((7, 5), [1, 3, 7])
    assert caplog.text.count("by itself, and then failed with KeyError") == 1


def test_guard_is_a_flag():
    with pytest.raises(ConfigurationError, match="True or False"):
        Tally("memory://", guard="off")
