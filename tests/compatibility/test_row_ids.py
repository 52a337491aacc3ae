"""The current relay gives a row the id that the relay of a release has given it."""

import pytest

from tallymq.databases.schema import table_names
from tests.compatibility.releases import VERSION_0_3, VERSION_0_4, code_of, run_python
from tests.support.sdk.backups import Copies, moved_ids, send
from tests.support.sdk.relay import INSERT, Db, every_dialect

pytestmark = [pytest.mark.long, pytest.mark.needs_release]

ROW = INSERT + "('t', 'k', 'same')"
SCHEMA = "import sys; from tallymq.databases.schema import statements; print(*statements(sys.argv[1]), sep='\\n')"
MOVE = """
import sys
from tallymq._db import lineage
from tallymq.relay import database, layout, moving, table
ask = database.Database(sys.argv[1]).ask
ask(lineage.heartbeat)
found = ask(lambda dialect: layout.layout_of(dialect, table.table_of()))
batch = ask(lambda _dialect: moving.read(found, "bank"))
assert ask(lambda _dialect: moving.move(batch, batch.encoded(), "bank"))
"""
REGISTER = """
import sys
from tallymq.relay import database, layout, registration, table
ask = database.Database(sys.argv[1]).ask
found = ask(lambda dialect: layout.layout_of(dialect, table.table_of()))
ask(lambda _dialect: registration.register(found))
"""


@pytest.fixture(scope="module")
def released():
    return code_of(VERSION_0_3)


@pytest.mark.sample(1)
@every_dialect
def test_rows_keep_the_ids_that_0_3_gave_them(db: Db, copies: Copies, released) -> None:
    def send_by_0_3() -> list[str]:
        run_python(released, "-c", MOVE, db.url)
        return moved_ids(db)

    def keep(*rows: str) -> None:
        db.do(*rows, "DROP TABLE IF EXISTS kept", "CREATE TABLE kept AS SELECT * FROM tallymq_messages")

    overriding = "OVERRIDING SYSTEM VALUE" if db.dialect == "postgresql" else ""
    bring_back = f"INSERT INTO tallymq_messages {overriding} SELECT * FROM kept"
    db.do(*(f"DROP TABLE {each}" for each in table_names()))
    db.do(*run_python(released, "-c", SCHEMA, db.dialect).splitlines())
    keep("INSERT INTO tallymq_messages (topic, created_at) VALUES ('t', '2020-01-01 10:00:00')")
    first = send_by_0_3()
    db.do(bring_back)
    old_backup = copies.dump(db)
    db.read()
    new_backup = copies.dump(db)
    assert send(db) == send(copies.restore(new_backup)) == first

    assert send(copies.restore(old_backup)) == first

    if db.dialect == "postgresql":
        keep(ROW)
        second = send(db)
        # A backup from before the first relay has no registration.
        db.do("DELETE FROM tallymq_intake", bring_back)
        assert send(db) == second


@pytest.mark.sample(1)
@every_dialect
def test_rows_keep_their_ids_in_each_epoch_that_0_4_has_noted(db: Db, copies: Copies) -> None:
    code = code_of(VERSION_0_4)
    db.do(ROW)
    run_python(code, "-c", REGISTER, db.url)
    db.do(ROW)
    restored = copies.restore(copies.dump(db))
    run_python(code, "-c", REGISTER, restored.url)
    restored.do(ROW)
    backup = copies.dump(restored)
    run_python(code, "-c", MOVE, restored.url)
    ids = moved_ids(restored)
    assert len(set(ids)) == 3
    assert send(copies.restore(backup)) == ids
