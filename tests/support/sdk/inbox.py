"""Where the tests of the inbox run, a database that is restored from an older copy, and a handler for it."""

import sqlite3
from contextlib import closing, suppress

import pytest

from tests.support.sdk.adapters import ADD

on_both = pytest.mark.parametrize("receiver", ["memory", "node"], indirect=True)
on_a_node = pytest.mark.parametrize("receiver", ["node"], indirect=True)


def restore(path, more=""):
    with closing(sqlite3.connect(path, timeout=30)) as db:
        db.executescript(
            "DELETE FROM tallymq_inbox; DELETE FROM tallymq_saga; DELETE FROM tallymq_barrier; "
            f"UPDATE account SET balance = 1000; {more}"
        )


def paying(tally, topic):
    def pay(messages, db):
        for _ in messages:
            db.execute(f"{ADD}1")
            with suppress(Exception):
                tally.publish(db, topic, "")

    return pay
