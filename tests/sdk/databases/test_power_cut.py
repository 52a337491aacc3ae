"""An SQLite commit that the broker has heard of survives a power cut, whoever has begun its transaction."""

import contextlib
import errno
import os
import sqlite3

import pytest
from sqlalchemy import event, text

from tallymq._db import txn_table
from tallymq._db.adapter import adapter_of, drive
from tallymq._db.durability import sync, unsynced_file
from tallymq._db.sources import source_of
from tallymq._inbox.inbox import Inbox
from tallymq.celery import InboxTask
from tests.support.filesystem import LoopFileSystem
from tests.support.sdk import adapters
from tests.support.sdk.adapters import delivered, done, entered
from tests.support.sdk.celery import Shop

ADAPTERS = ["sqlite3", "aiosqlite", "sqlalchemy-session-pysqlite", "sqlalchemy-asyncsession-aiosqlite"]
ID = "1" * 32
on_own_disk = pytest.mark.needs_root


@pytest.fixture(scope="module")
def disk(tmp_path_factory):
    with LoopFileSystem(tmp_path_factory.mktemp("power") / "disk", "ext4", 64 << 20) as made:
        yield made


@pytest.fixture
def bank(disk, tmp_path):
    made = adapters.sqlite_bank(disk.folder / f"{tmp_path.name}.db")
    made.prepare()
    remount(disk)
    return made


def remount(disk):
    disk.unmount()
    disk.mount()


async def kit_of(name, bank):
    """Return a kit. Its engine follows SQLAlchemy's recipe, and so has sent BEGIN before the client sees it."""
    kit = await adapters.make(name, bank)
    if kit.sessions is not None:
        engine = getattr(kit.where, "sync_engine", kit.where)
        event.listen(engine, "connect", lambda connection, _record: setattr(connection, "isolation_level", None))
        event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    return kit


@on_own_disk
@pytest.mark.long
@pytest.mark.parametrize("name", ADAPTERS)
async def test_a_senders_debit_survives(name, bank, disk, memory_broker):
    kit = await kit_of(name, bank)
    async with entered(kit.client(memory_broker.url, group="bank", checker=kit.where)) as tally:
        if kit.sessions is not None:
            tally.bind(kit.sessions)
        await kit.transfer(tally)
        disk.cut_power()
    await kit.close()
    remount(disk)
    assert bank.balance() == 900


@on_own_disk
@pytest.mark.long
@pytest.mark.parametrize("name", ADAPTERS)
async def test_a_handlers_credit_survives(name, bank, disk):
    kit = await kit_of(name, bank)
    inbox = Inbox(source_of(kit.sessions or kit.where), "bank", "transfers", is_async=kit.is_async)
    await done(inbox.handle([delivered(100, token=1)], lambda db: kit.run(db, adapters.ADD + "100")))
    disk.cut_power()
    await done(inbox.close())
    await kit.close()
    remount(disk)
    assert bank.balance() == 1_100


@on_own_disk
@pytest.mark.long
async def test_the_credit_of_celerys_inbox_task_survives(bank, disk, memory_broker):
    kit = await kit_of("sqlalchemy-session-pysqlite", bank)
    with kit.client(memory_broker.url, group="bank", checker=kit.where) as tally:
        shop = Shop(memory_broker, tally, kit.sessions)
        with shop.app, shop.connection:

            @shop.app.task(base=InboxTask, bind=True, shared=False)
            def credit(task):
                task.db.execute(text(adapters.ADD + "100"))

            credit.delay()
            shop.run(shop.take())
            disk.cut_power()
    await kit.close()
    remount(disk)
    assert bank.balance() == 1_100


@on_own_disk
@pytest.mark.long
def test_a_fence_row_survives(bank, disk):
    with contextlib.closing(sqlite3.connect(bank.path, isolation_level=None)) as db:
        drive(adapter_of(db), db, txn_table.fence("sqlite", [ID]))
        disk.cut_power()
    remount(disk)
    assert bank.ask("SELECT txn_id FROM tallymq_txn") == [(ID,)]


@on_own_disk
@pytest.mark.long
def test_a_marker_that_a_check_has_found_in_the_wal_survives(bank, disk):
    with contextlib.closing(sqlite3.connect(bank.path, isolation_level=None)) as db:
        db.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL")
        drive(adapter_of(db), db, txn_table.write_markers([ID]))
        assert drive(adapter_of(db), db, txn_table.durably_committed("sqlite", [ID])) == {ID: True}
        disk.cut_power()
    remount(disk)
    assert bank.ask("SELECT txn_id FROM tallymq_txn") == [(ID,)]


@pytest.mark.parametrize(
    ("mode", "level", "is_synced"),
    [
        ("DELETE", "FULL", True),
        ("WAL", "NORMAL", True),
        ("TRUNCATE", "NORMAL", True),
        ("WAL", "FULL", False),
        ("DELETE", "EXTRA", False),
        ("DELETE", "OFF", False),
    ],
)
def test_the_client_syncs_only_what_sqlite_leaves_unsynced_and_never_against_off(mode, level, is_synced, tmp_path):
    with contextlib.closing(sqlite3.connect(tmp_path / "bank.db")) as db:
        db.executescript(f"PRAGMA journal_mode = {mode}; PRAGMA synchronous = {level}; BEGIN; CREATE TABLE t (n)")
        assert bool(drive(adapter_of(db), db, unsynced_file("sqlite"))) == is_synced


@pytest.mark.parametrize(
    ("code", "has_wal", "is_ignored"),
    [(errno.EINVAL, False, True), (errno.ENOTSUP, False, True), (errno.EIO, False, False), (errno.EINVAL, True, False)],
)
def test_only_a_folder_may_lack_support_for_a_sync(code, has_wal, is_ignored, tmp_path, monkeypatch):
    def fail(_descriptor):
        raise OSError(code, os.strerror(code))

    if has_wal:
        (tmp_path / "bank.db-wal").touch()
    monkeypatch.setattr(os, "fsync", fail)
    with contextlib.nullcontext() if is_ignored else pytest.raises(OSError, match=os.strerror(code)):
        sync(str(tmp_path / "bank.db"))
