"""Rows that clients share are timestamped by the database's clock, because a client's clock may be wrong."""

import pytest

from tallymq._base.records import outgoing
from tallymq._db import steps, txn_table
from tallymq._db.adapter import drive
from tallymq._db.background_sql import BackgroundSql
from tallymq._outbox import leases
from tallymq._outbox import rows as outbox
from tallymq._transactions.markers import MarkerCleaner
from tests.support.sdk.checks import ID, Database, begin

HOUR_MS = 3_600_000
DAYS_MS = 8 * 24 * HOUR_MS


def set_wrong(monkeypatch: pytest.MonkeyPatch, by_ms: int) -> None:
    """Skew the clock of the next client."""
    wrong = steps.now_ms() + by_ms
    for module in (steps, txn_table, outbox):
        monkeypatch.setattr(module, "now_ms", lambda: wrong)


async def test_a_client_with_a_wrong_clock_deletes_no_recent_fence(
    database: Database, background_sql: BackgroundSql, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a late transaction could commit after its message was rolled back."""
    with monkeypatch.context() as patched:
        set_wrong(patched, -DAYS_MS)
        assert await background_sql.outcomes([ID]) == {ID: False}
    set_wrong(monkeypatch, DAYS_MS)
    await MarkerCleaner._sweep_fences(background_sql)
    with database.connect() as connection:
        cursor = connection.cursor()
        cursor.execute("SELECT txn_id, state FROM tallymq_txn")
        assert [tuple(row) for row in cursor.fetchall()] == [(ID, 2)]


async def test_the_relay_lock_is_neither_taken_early_nor_kept_too_long(
    database: Database, background_sql: BackgroundSql, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def acquires(owner: str) -> bool:
        return await background_sql.run(lambda dialect: leases.acquire(dialect, "bank", owner)) not in (
            None,
            leases.HELD_ELSEWHERE,
        )

    own_adapter, connection = begin(database)
    drive(own_adapter, connection, outbox.defer("bank", [outgoing("t", b"")]))
    own_adapter.commit(connection)
    connection.close()
    assert await acquires("first")
    with monkeypatch.context() as patched:
        set_wrong(patched, HOUR_MS)
        assert not await acquires("an hour ahead")
    with database.connect() as connection:
        # Simulate a relay lease that was taken while the clock was wrong.
        connection.cursor().execute(f"UPDATE tallymq_relay SET until_ms = until_ms + {HOUR_MS}")
        connection.commit()
    assert await acquires("next")
