"""Transactions that conflict over the same rows of a database, on a topic that is ordered by key."""

from pathlib import Path

import pytest

from tests.workloads.conflicts import run

pytestmark = [pytest.mark.long, pytest.mark.needs_postgres]

TRANSACTIONS = 400


@pytest.mark.soak
def test_messages_are_delivered_in_the_order_of_their_row_changes(tmp_path: Path) -> None:
    conflicts = run(tmp_path, TRANSACTIONS)
    print(f"{conflicts.committed} transactions, {conflicts.rolled_back} rolled back")
    assert conflicts.wrong == []
    assert conflicts.committed >= TRANSACTIONS
    assert conflicts.rolled_back > 0
