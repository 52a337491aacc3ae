"""Generated application programs, on every driver and in both modes.

A program inserts a plain row beside each publish. Whatever else it does, the messages must equal the surviving rows.
"""

import asyncio
import contextlib
import functools
import itertools
import random

import pytest
from django.conf import settings
from django.db import connections, transaction
from django.test.utils import override_settings

from tallymq import Retry
from tallymq.memory import SimulatedCrash
from tests.support.sdk.adapter_clients import Running
from tests.support.sdk.adapters import ADD, DUPLICATE, Kit, done, entered
from tests.support.sdk.driver_params import ALL_ADAPTERS, kit_fixture
from tests.support.sdk.program_generator import Grammar
from tests.support.waiting import WAIT_S

pytestmark = [
    pytest.mark.long,
    pytest.mark.filterwarnings("ignore::sqlalchemy.exc.SAWarning"),
    pytest.mark.usefixtures("django_project"),
]

STEPS = {"publish": 16, "write": 2, "commit": 3, "rollback": 2, "COMMIT": 1, "ROLLBACK": 1, "BEGIN": 0.5}
STEPS |= {"script": 0.5, "ddl": 0.5, "error": 1, "fatal": 0.5, "raise": 1}
BLOCKS = {"savepoint": 4, "by hand": 4, "with": 2, "try": 2, "try and roll back": 2}
CARELESS = Grammar(list(STEPS.items()), length_min=1, length_max=6, blocks=list(BLOCKS.items()))
FEW = [*range(16), 158]
"""Seed 158 goes on after an error with which SQLite has rolled back."""
SIZES = [pytest.param(FEW, id="few"), pytest.param(range(16, 250), id="many", marks=pytest.mark.soak)]

kit = kit_fixture(ALL_ADAPTERS)


class Program:
    """One run of the program of a seed. Its rows and messages are named after the seed."""

    runs = itertools.count()

    def __init__(self, seed, kit, db, publish, savepoint, *, owns_transaction=False):
        self.seed, self.kit, self.db, self.publish, self.savepoint = seed, kit, db, publish, savepoint
        self.owns_transaction = owns_transaction

    async def sql(self, text):
        await done(self.kit.run(self.db, text))

    async def run(self, steps=None):
        for name, inside in CARELESS.generate(random.Random(self.seed)) if steps is None else steps:
            await (self.block(name, inside) if name in BLOCKS else self.step(name))

    async def step(self, name):
        if name == "publish":
            row = f"{self.seed}-{next(self.runs)}"
            await self.sql(f"INSERT INTO account VALUES ('{row}', 0)")
            self.publish("out", row)
        elif name == "raise":
            raise KeyError
        elif name in {"commit", "rollback"} and hasattr(self.db, name):
            await done(getattr(self.db, name)())
        else:
            if self.owns_transaction:
                # Until it has a message, such a transaction is none of the client's business.
                await self.step("publish")
            fatal = DUPLICATE.replace("INSERT", "INSERT OR ROLLBACK")
            texts = {"write": ADD + "1 WHERE id = 'it'", "error": DUPLICATE, "fatal": fatal}
            texts |= {"script": "SELECT 1; COMMIT", "ddl": "DROP TABLE IF EXISTS absent"}
            await self.sql(texts.get(name, name))

    async def block(self, name, inside):
        if name == "by hand":
            await self.sql("SAVEPOINT mine")
        try:
            async with entered(self.manager(name)):
                await self.run(inside)
        except Exception:  # noqa: BLE001 - as careless programs do
            if name == "by hand":
                await self.sql("ROLLBACK TO SAVEPOINT mine")
            elif name == "try and roll back":
                await self.step("rollback")
        else:
            if name == "by hand":
                await self.sql("RELEASE SAVEPOINT mine")

    def manager(self, name):
        if name == "savepoint":
            return self.savepoint()
        is_manager = hasattr(type(self.db), "__aenter__" if self.kit.is_async else "__enter__")
        return self.db if name == "with" and is_manager else contextlib.nullcontext()


def maybe_crash(place, seed, mode):
    if mode == "half" and seed % 8 == 7:
        place.crash_after("prepared" if seed % 16 == 7 else "database_commit")


def check_books(place, ask):
    # This waits for hundreds of handlers, and each that fails reconnects.
    place.wait_until_idle(5 * WAIT_S)
    place.advance(60)
    place.wait_until_idle(WAIT_S)
    rows = sorted(row[0] for row in ask("SELECT id FROM account WHERE id <> 'it'"))
    sent = sorted(message.text() for message in place.messages("out"))
    seeds = sorted({int(each.partition("-")[0]) for each in set(rows) ^ set(sent)})
    assert sent == rows, [(seed, CARELESS.generate(random.Random(seed))) for seed in seeds[:3]]
    assert len(rows) > 3


@pytest.mark.parametrize("seeds", SIZES)
@pytest.mark.parametrize("mode", ["half", "outbox"])
@pytest.mark.sample(18)
async def test_senders(kit, memory_broker, mode, seeds):
    async with Running(kit.client(memory_broker.url, group="bank", checker=kit.where, mode=mode), kit) as tally:
        for seed in seeds:
            maybe_crash(memory_broker, seed, mode)
            with contextlib.suppress(Exception, SimulatedCrash):
                async with kit.open() as db, entered(tally.transaction(db)) as tx:
                    await Program(seed, kit, db, tx.publish, tx.savepoint).run()
            if kit.sessions is not None:
                with contextlib.suppress(Exception, SimulatedCrash):
                    async with entered(kit.sessions()) as db, entered(tally.transaction(db)) as tx:
                        await Program(seed + 2_000, kit, db, functools.partial(tally.publish, db), tx.savepoint).run()
                with contextlib.suppress(Exception, SimulatedCrash):
                    async with entered(kit.sessions()) as db:
                        publish = functools.partial(tally.publish, db)
                        await Program(seed + 1_000, kit, db, publish, db.begin_nested, owns_transaction=True).run()
                        await done(db.commit())
        await asyncio.to_thread(lambda: check_books(memory_broker, kit.bank.ask))


@pytest.mark.parametrize("seeds", SIZES)
@pytest.mark.parametrize(("mode", "group_commit"), [("half", 0), ("outbox", 3)])
@pytest.mark.sample(14)
async def test_handlers(kit, memory_broker, mode, group_commit, seeds):
    tally = kit.client(memory_broker.url, group="bank", checker=kit.where, inbox=kit.sessions or kit.where, mode=mode)

    async def handle(message, db):
        publish = functools.partial(tally.publish, db)
        await Program(message.json(), kit, db, publish, lambda: tally.transaction(db)).run()

    tally.consumer("in", group="bank", concurrency=1, retry=Retry(1), group_commit=group_commit)(kit.as_handler(handle))
    for seed in seeds:
        await done(tally.publish("in", seed))
    async with Running(tally, kit):
        await asyncio.to_thread(lambda: check_books(memory_broker, kit.bank.ask))
    failed = {each.message.json() for each in memory_broker.dead_letters("in", "bank")}
    assert failed.isdisjoint(int(message.text().partition("-")[0]) for message in memory_broker.messages("out"))
    assert kit.bank.ask("SELECT count(*) FROM tallymq_inbox") == [(len(seeds) - len(failed),)]


@pytest.mark.parametrize("seeds", SIZES)
@pytest.mark.parametrize("mode", ["half", "outbox"])
def test_django(django_bank, mode, seeds):
    from tallymq.django import atomic, publish

    of_django = Kit(None, None, None, lambda _db, sql: django_bank.ask(sql))

    async def run(seed, db):
        await Program(seed, of_django, db, publish, lambda: transaction.atomic(django_bank.alias)).run()

    with override_settings(TALLYMQ={**settings.TALLYMQ, "MODE": mode}):
        blocking = of_django.as_handler(run)
        django_bank.tally.consumer("in", group="bank", concurrency=1, retry=Retry(1))(
            lambda m, db: blocking(m.json(), db)
        )
        for seed in seeds:
            django_bank.tally.publish("in", seed + 2_000)
            for offset, block in ((0, atomic()), (1_000, transaction.atomic(django_bank.alias))):
                with contextlib.suppress(Exception), block:
                    blocking(seed + offset, connections[django_bank.alias])
        django_bank.tally.start()
        check_books(django_bank.place, django_bank.ask)
