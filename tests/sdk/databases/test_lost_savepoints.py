"""Rows and messages agree when a program goes on after a rollback has removed its savepoint."""

import contextlib
import sqlite3

import pytest
import sqlalchemy.orm

from tallymq import Tally
from tests.sdk.adapters import SUBTRACT, sqlite_bank


@pytest.mark.parametrize("steps", ["save method", "save ROLLBACK", "ROLLBACK BEGIN save ROLLBACK"])
def test_a_cached_savepoint_commits_nothing_after_a_rollback(place, path, steps):
    def save(db):
        for sql in ("SAVEPOINT mine", SUBTRACT, "RELEASE mine"):
            db.execute(sql)

    def program(db):
        with tally.transaction(db) as tx:
            for step in steps.split():
                if step == "save":
                    save(db)
                else:
                    db.rollback() if step == "method" else db.execute(step)
            save(db)
            tx.publish("out", b"")

    books = sqlite_bank(path)
    with Tally(place.url, group="bank", checker=books.url()) as tally, contextlib.closing(sqlite3.connect(path)) as db:
        with pytest.raises(sqlite3.DatabaseError, match="not authorized"):
            program(db)
        assert books.balance() == 1_000
        save(db)
    assert books.balance() == 900


@pytest.mark.parametrize("raises", [False, True])
def test_a_savepoint_that_a_session_cannot_end_keeps_its_messages_with_its_rows(place, path, raises):
    books = sqlite_bank(path)
    sessions = sqlalchemy.orm.sessionmaker(sqlalchemy.create_engine(books.url(), poolclass=sqlalchemy.NullPool))
    with Tally(place.url, group="bank", checker=books.url()) as tally:
        tally.bind(sessions)
        with sessions.begin() as db:
            db.execute(sqlalchemy.text("SAVEPOINT mine"))
            with contextlib.suppress(sqlalchemy.exc.OperationalError), db.begin_nested():
                db.execute(sqlalchemy.text("ROLLBACK TO mine"))
                db.execute(sqlalchemy.text(SUBTRACT))
                tally.publish(db, "out", "kept")
                if raises:
                    raise KeyError
            with contextlib.suppress(KeyError), db.begin_nested():
                tally.publish(db, "out", "withdrawn")
                raise KeyError
        place.wait_until_idle()
    assert (books.balance(), [each.text() for each in place.messages("out")]) == (900, ["kept"])
