"""Helpers for tests that send several messages in one database transaction."""

import sqlite3
from pathlib import Path

from tallymq import Tally
from tallymq._runtime.runtime import Runtime
from tallymq.memory import Broker

WAIT_S = 30.0
WITHDRAW = "UPDATE account SET balance = balance - 100"


def runtime_of(tally: Tally) -> Runtime:
    runtime = tally._host._runtime
    assert runtime is not None
    return runtime


def transfer(tally: Tally, lilei: Path, names: list[str], count: int = 9) -> list[str]:
    """Debit the account and publish many messages in one transaction. Return their IDs."""
    connection = sqlite3.connect(lilei, timeout=30)
    try:
        with tally.transaction(connection) as tx:
            connection.execute(WITHDRAW)
            for number in range(count):
                tx.publish(names[number % len(names)], {"n": number}, key=f"key-{number}")
        return tx.message_ids
    finally:
        connection.close()


def bodies(broker: Broker) -> list[int]:
    return sorted(message.json()["n"] for name in ("a", "b") for message in broker.messages(name))
