"""Steps that the programs of several DB-API drivers share."""

import sqlite3

from tests.sdk.catalogue.programs import ORPHAN, execute


def integrity_error(db):
    # aiosqlite's connections lack the attribute.
    return getattr(db, "IntegrityError", sqlite3.IntegrityError)


def publish_and_fail_to_count(db, publish):
    """Commit a change and announce it. Then an unimportant statement fails, and its rollback takes the message."""
    db.commit()
    publish("booked")
    try:
        execute(db, ORPHAN)
    except integrity_error(db):
        db.rollback()
