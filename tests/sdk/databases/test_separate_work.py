"""Work that looks like a part of a transaction, but takes effect by itself, gets one warning for each line."""

import contextvars
import unittest
from datetime import timedelta

import pytest
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from tests.support.sdk.adapter_clients import Running, books, client, only
from tests.support.sdk.adapters import SUBTRACT, done, entered
from tests.support.sdk.driver_params import kit_fixture

pytestmark = pytest.mark.usefixtures("unlogged_call_sites")
kit = kit_fixture(["sqlalchemy-session-pysqlite", "sqlalchemy-asyncsession-aiosqlite"])


def warned_files(caplog, text):
    return [each.args[0] for each in caplog.records if text in each.message]


async def test_a_plain_publish_warns_only_while_a_bound_session_has_a_transaction(kit, memory_broker, caplog):
    async with Running(client(kit, memory_broker), kit) as tally, entered(kit.sessions()) as session:
        for _again in range(2):
            await done(kit.run(session, SUBTRACT))
            await done(tally.publish("inside", 1))
            await done(tally.publish("meant", 1, immediate=True))
            await done(session.commit())
            await done(tally.publish("afterwards", 1))
    assert warned_files(caplog, "at once") == [__file__]
    assert "publishes to inside" in caplog.text


async def test_after_a_commit_only_a_write_renews_the_warning(kit, memory_broker, caplog):
    async with Running(client(kit, memory_broker), kit) as tally, entered(kit.sessions()) as session:
        await done(session.commit())
        await done(kit.run(session, "SELECT 1"))
        await done(tally.publish("reloaded", 1))
        assert not warned_files(caplog, "at once")
        await done(kit.run(session, SUBTRACT))
        await done(tally.publish("written", 1))
    assert "publishes to written" in caplog.text


@pytest.mark.parametrize("is_block", [True, False])
async def test_cancel_warns_in_a_bound_session_and_in_a_block(kit, memory_broker, caplog, is_block):
    async with Running(client(kit, memory_broker), kit) as tally:
        receipt = await done(tally.publish("out", 1, delay=timedelta(days=1)))
        await done(tally.cancel(receipt.id))
        assert not warned_files(caplog, "cancels")
        async with kit.open() as db, entered(tally.transaction(db) if is_block else kit.sessions.begin()):
            await done(tally.cancel(receipt.id))
    assert len(warned_files(caplog, "cancels")) == 1


@pytest.mark.parametrize("django_bank", ["default"], indirect=True)
def test_cancel_warns_in_djangos_own_block(django_bank, caplog):
    from django.db import transaction

    receipt = django_bank.tally.publish("out", 1, delay=timedelta(days=1))
    with transaction.atomic():
        django_bank.tally.cancel(receipt.id)
    assert warned_files(caplog, "cancels") == [__file__]


@pytest.mark.parametrize("django_bank", ["default"], indirect=True)
def test_the_block_of_djangos_test_case_causes_no_warning(django_bank, caplog):
    from django.test import TestCase

    class Publishing(TestCase):
        def test(self):
            django_bank.tally.publish("out", 1)

    result = unittest.TestSuite([Publishing("test")]).run(unittest.TestResult())
    assert result.errors == []
    assert not warned_files(caplog, "at once")


@pytest.mark.parametrize("is_bound", [True, False])
async def test_a_second_session_in_a_handler_warns_only_if_it_commits(kit, memory_broker, caplog, is_bound):
    async def handle(_message, db):
        await done(db.commit())
        async with entered(kit.sessions()) as reading:
            await done(kit.run(reading, "SELECT 1"))
        if kit.is_async:
            async with kit.sessions.begin() as second:
                await kit.run(second, "SELECT 1")
        else:
            with kit.sessions.begin() as second:
                kit.run(second, "SELECT 1")

    async with entered(client(kit, memory_broker)) as tally:
        if is_bound:
            tally.bind(kit.sessions)
        tally.consumer("in", group="bank", concurrency=1)(kit.as_handler(handle))
        for number in range(2):
            await done(tally.publish("in", number))
        await done(tally.start())
        await books(kit, memory_broker)
    assert warned_files(caplog, "second session") == [__file__]


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "account"
    id: Mapped[str] = mapped_column(primary_key=True)
    balance: Mapped[int]


@only("sqlalchemy-session-pysqlite")
@pytest.mark.parametrize("use", ["add", "flush"])
async def test_a_transaction_that_began_in_another_context_warns_too(kit, memory_broker, caplog, use):
    async with Running(client(kit, memory_broker), kit) as tally, entered(kit.sessions()) as session:
        account = contextvars.copy_context().run(session.get, Account, "it")
        if use == "add":
            session.add(Account(id="new", balance=0))
        else:
            account.balance = 0
            session.flush()
        tally.publish("inside", 1)
    assert warned_files(caplog, "at once") == [__file__]
