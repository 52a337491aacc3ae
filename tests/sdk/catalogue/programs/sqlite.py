"""Programs for sqlite3 and aiosqlite."""

import contextlib
import json
import sqlite3

from tests.sdk.catalogue.programs import BALANCES, CREDIT, DEBIT, DUPLICATE, FEE, program


def dict_row(cursor, row):
    return {column[0]: value for column, value in zip(cursor.description, row, strict=True)}


def setting(**attributes):
    return lambda db: [setattr(db, name, value) for name, value in attributes.items()]


class DictCursor(sqlite3.Cursor):
    def __init__(self, connection):
        super().__init__(connection)
        self.row_factory = dict_row


class DictConnection(sqlite3.Connection):
    def cursor(self, factory=DictCursor):
        return super().cursor(factory)


class CountingConnection(sqlite3.Connection):
    commits = 0

    def commit(self):
        self.commits += 1
        super().commit()


@program("row", configure=setting(row_factory=sqlite3.Row))
@program("dict", configure=setting(row_factory=dict_row, text_factory=bytes))
@program("subclass", factory=DictConnection)
def rows_by_name(db, publish):
    cursor = db.cursor()
    cursor.execute(DEBIT)
    publish("debited")
    db.commit()
    row = cursor.execute("SELECT balance, 'EUR' AS currency FROM account WHERE id = 1").fetchone()
    return type(row), row["balance"], row["currency"]


@program()
def row_factory_set_by_the_program(db, publish):
    db.row_factory = dict_row
    db.execute(DEBIT)
    publish("debited")
    return db.execute(BALANCES).fetchall()


@program(only="blocking", factory=CountingConnection)
def subclass_overrides_commit(db, publish):
    before = db.commits
    db.execute(DEBIT)
    publish("debited")
    db.commit()
    return db.commits - before, isinstance(db, CountingConnection), type(db).__name__


@program("manual", isolation_level=None)
@program("default")
def explicit_begin(db, publish):
    db.execute("BEGIN IMMEDIATE")
    db.execute(DEBIT)
    publish("debited")
    db.execute("COMMIT")
    db.execute("BEGIN")
    db.execute(FEE)
    publish("charged")
    db.execute("ROLLBACK")


@program("autocommit", isolation_level=None)
@program("exclusive", isolation_level="EXCLUSIVE")
def isolation_level(db, publish):
    db.execute(DEBIT)
    publish("debited")
    db.commit()
    return db.isolation_level


@program(only="blocking")
def with_connection(db, publish):
    with db:
        db.execute(DEBIT)
        publish("debited")
    with db:
        db.execute(CREDIT)


@program("plain", only="blocking")
@program("subclass", only="blocking", factory=CountingConnection)
def with_connection_that_fails(db, publish):
    with db:
        db.execute(DEBIT)
        publish("debited")
    with contextlib.suppress(sqlite3.IntegrityError), db:
        db.execute(FEE)
        publish("charged")
        db.execute(DUPLICATE)


@program()
def executemany(db, publish):
    cursor = db.executemany("INSERT INTO entry (account, amount) VALUES (?, ?)", ((1, n) for n in range(3)))
    db.commit()
    publish("imported")
    return cursor.rowcount


@program(keeps_all=True)
def last_row_id(db, publish):
    db.execute("INSERT INTO log (line) VALUES (:line)", {"line": "order"})
    publish("ordered")
    db.commit()
    return db.execute("SELECT line, changes() FROM log WHERE id = last_insert_rowid()").fetchall()


@program()
def executescript(db, publish):
    db.executescript(f"{DEBIT}; {CREDIT};")
    publish("transferred")


@program()
def executescript_with_transaction(db, publish):
    publish("transferred")
    db.executescript(f"BEGIN; {DEBIT}; {CREDIT}; COMMIT;")


@program()
def trigger_with_begin_and_end(db, publish):
    db.execute(
        "CREATE TEMP TRIGGER IF NOT EXISTS audit AFTER UPDATE ON account"
        " BEGIN INSERT INTO log (line) VALUES (new.balance); END"
    )
    db.execute(DEBIT)
    publish("debited")


@program(keeps_all=True)
def trace_callback_set_by_the_program(db, publish):
    statements = []
    db.execute(FEE)
    db.set_trace_callback(statements.append)
    db.execute(DEBIT)
    publish("debited")
    db.execute(CREDIT)
    db.set_trace_callback(None)
    return statements


TRACED = []


@program(configure=lambda db: db.set_trace_callback(TRACED.append))
def trace_callback_of_the_connection(db, publish):
    TRACED.clear()
    db.execute(DEBIT)
    db.execute("SAVEPOINT credit")
    db.execute(CREDIT)
    publish("credited")
    db.execute("RELEASE credit")
    db.commit()
    db.execute(FEE)
    return [each for each in TRACED if each.startswith("UPDATE account")]


def forbid_deleting_entries(action, table, *_):
    return sqlite3.SQLITE_DENY if (action, table) == (sqlite3.SQLITE_DELETE, "entry") else sqlite3.SQLITE_OK


@program(only="blocking", configure=lambda db: db.set_authorizer(forbid_deleting_entries))
def authorizer(db, publish):
    db.execute("INSERT INTO entry (account, amount) VALUES (1, 5)")
    publish("booked")
    try:
        db.execute("DELETE FROM entry")
    except sqlite3.DatabaseError as error:
        return str(error)


sqlite3.register_converter("catalogue_json", json.loads)


@program(detect_types=sqlite3.PARSE_COLNAMES)
def functions_and_converters(db, publish):
    db.create_function("fee", 1, lambda balance: balance // 100)
    db.execute("UPDATE account SET balance = balance - fee(balance)")
    publish("charged")
    return db.execute("SELECT '[1, 2]' AS \"value [catalogue_json]\"").fetchall()


@program()
def caught_error(db, publish):
    db.execute(DEBIT)
    with contextlib.suppress(sqlite3.IntegrityError):
        db.execute(DUPLICATE)
    publish("debited")


@program()
def deferred_constraint_met(db, publish):
    db.execute("INSERT INTO card SELECT max(id) + 1 FROM account")
    db.execute("INSERT INTO account SELECT max(id) + 1, 0 FROM account")
    publish("opened")
    db.commit()


@program()
def deferred_constraint_caught_at_commit(db, publish):
    db.execute(DEBIT)
    db.commit()
    try:
        db.execute("INSERT INTO card VALUES (99)")
        publish("issued")
        db.commit()
    except sqlite3.IntegrityError:
        db.rollback()
        return "refused"
    return "issued"


@program()
def trigger_with_a_condition(db, publish):
    body = "BEGIN UPDATE account SET balance = balance - 1 WHERE id = 3; END"
    db.execute(f"CREATE TEMP TRIGGER IF NOT EXISTS fee AFTER INSERT ON log WHEN NEW.line = 'fee' {body}")
    db.execute("INSERT INTO log (line) VALUES ('fee')")
    publish("charged")
