"""Programs for every DB-API driver."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

from tests.sdk.catalogue.programs import BALANCES, CREDIT, DEBIT, DUPLICATE, FEE, ORPHAN, execute, program
from tests.sdk.catalogue.programs.steps import integrity_error, publish_and_fail_to_count


@program()
def transfer(db, publish):
    cursor = db.cursor()
    cursor.execute(DEBIT)
    publish("debited")
    return cursor.rowcount, execute(db, BALANCES)


@program(only="blocking")
def class_names(db, publish):
    publish("looked")
    return type(db).__name__, type(db.cursor()).__name__


@program(raises="no such customer")
def exception(db, publish):
    execute(db, DEBIT)
    publish("debited")
    raise LookupError("no such customer")


@program()
def commit_at_the_end(db, publish):
    execute(db, DEBIT)
    publish("debited")
    db.commit()


@program()
def commit_each_step(db, publish):
    for step in (DEBIT, CREDIT, FEE):
        execute(db, step)
        publish(step)
        db.commit()
    return execute(db, BALANCES)


@program()
def commit_then_publish(db, publish):
    execute(db, DEBIT)
    db.commit()
    publish("debited")


@program()
def commit_statement(db, publish):
    execute(db, DEBIT)
    publish("debited")
    execute(db, "COMMIT")
    execute(db, CREDIT)


@program(only="blocking")
def commit_through_cursor(db, publish):
    cursor = db.cursor()
    cursor.execute(DEBIT)
    publish("debited")
    cursor.connection.commit()
    return cursor.connection is db


@program()
def rollback_after_commit(db, publish):
    execute(db, DEBIT)
    publish("debited")
    db.commit()
    execute(db, FEE)
    publish("charged")
    db.rollback()
    return execute(db, BALANCES)


@program()
def rollback_after_reading(db, publish):
    before = execute(db, BALANCES)
    db.rollback()
    execute(db, DEBIT)
    publish("debited")
    return before


@program()
def rollback_in_finally(db, publish):
    try:
        execute(db, DEBIT)
        publish("debited")
        db.commit()
    finally:
        db.rollback()


@program()
def insert_or_else_update(db, publish):
    try:
        execute(db, DUPLICATE)
    except integrity_error(db):
        db.rollback()
        execute(db, DEBIT)
    publish("saved")
    db.commit()


@program()
def caught_error_and_rollback(db, publish):
    try:
        publish("credited")
        execute(db, ORPHAN)
    except integrity_error(db) as error:
        db.rollback()
        return type(error)


@program()
def import_skipping_bad_rows(db, publish):
    skipped = []
    for account in (1, 99, 2):
        try:
            execute(db, f"INSERT INTO entry (account, amount) VALUES ({account}, 5)")
            publish(f"imported {account}")
            db.commit()
        except integrity_error(db):
            db.rollback()
            skipped.append(account)
    return skipped


@program()
def publish_before_failed_step(db, publish):
    publish("transfer")
    execute(db, "INSERT INTO log (line) VALUES ('a transfer begins')")
    db.commit()
    try:
        execute(db, ORPHAN)
        db.commit()
    except integrity_error(db):
        db.rollback()


@program()
def update_then_failed_statistics(db, publish):
    execute(db, DEBIT)
    publish_and_fail_to_count(db, publish)


@program()
def executemany_then_failed_statistics(db, publish):
    mark = "?" if hasattr(db, "executescript") else "%s"
    db.cursor().executemany(f"INSERT INTO entry (account, amount) VALUES (1, {mark})", [[5], [6]])
    publish_and_fail_to_count(db, publish)


@program(only="postgresql")
@program(only="mysql")
def function_then_failed_statistics(db, publish):
    execute(db, "SELECT debit(10)")
    publish_and_fail_to_count(db, publish)


@program()
def savepoints(db, publish):
    execute(db, DEBIT)
    publish("debited")
    execute(db, "SAVEPOINT fee")
    execute(db, FEE)
    publish("charged")
    execute(db, "ROLLBACK TO SAVEPOINT fee")
    execute(db, "SAVEPOINT credit")
    execute(db, CREDIT)
    publish("credited")
    execute(db, "RELEASE SAVEPOINT credit")


@program()
def savepoint_around_error(db, publish):
    execute(db, DEBIT)
    db.commit()
    execute(db, CREDIT)
    execute(db, "SAVEPOINT attempt")
    try:
        publish("opened")
        execute(db, DUPLICATE)
    except integrity_error(db):
        execute(db, "ROLLBACK TO SAVEPOINT attempt")
    publish("credited")
    db.commit()


@program()
def text_that_looks_like_sql(db, publish):
    execute(db, "INSERT INTO log (line) VALUES ('it''s done; COMMIT; ROLLBACK') /* ; COMMIT */")
    execute(db, "-- commit; later\nINSERT INTO log (line) VALUES ('begin')")
    publish("logged")


@program()
def cursor_read_after_commit(db, publish):
    cursor = db.cursor()
    cursor.execute(BALANCES)
    first = cursor.fetchone()
    execute(db, FEE.replace("id = 3", "id = 1"))
    publish("charged")
    db.commit()
    return first, list(cursor.fetchall())


@program(keeps_all=True)
def publish_for_each_row(db, publish):
    cursor = db.cursor()
    cursor.execute("SELECT id FROM invoice ORDER BY id")
    for (invoice,) in cursor:
        publish(f"invoice {invoice}")
    return cursor.rowcount


@program(only="blocking", keeps_all=True)
def threads_publish(db, publish):
    execute(db, DEBIT)
    with ThreadPoolExecutor(4) as threads:
        return len(list(threads.map(publish, ["reminder"] * 100)))


@program()
def temporary_table(db, publish):
    execute(db, "CREATE TEMPORARY TABLE IF NOT EXISTS staging (amount int)")
    execute(db, "INSERT INTO staging VALUES (3), (4)")
    db.commit()
    execute(db, "INSERT INTO entry (account, amount) SELECT 1, amount FROM staging")
    execute(db, "DELETE FROM staging")
    publish("staged")


@program()
def ddl(db, publish):
    execute(db, DEBIT)
    publish("debited")
    execute(db, "CREATE TABLE IF NOT EXISTS log (line text)")
    with contextlib.closing(db.cursor()) as cursor:
        cursor.execute("INSERT INTO log (line) VALUES ('debited')")


@program()
def optional_step_fails_after_the_commit(db, publish):
    execute(db, DEBIT)
    publish("debited")
    db.commit()
    try:
        execute(db, ORPHAN)
        db.commit()
    except integrity_error(db):
        db.rollback()


@program()
def report_after_the_commit(db, publish):
    execute(db, DEBIT)
    db.commit()
    publish("debited")
    db.commit()
    report = execute(db, "SELECT round(balance), 'Acme (EU)' FROM account ORDER BY id")
    db.rollback()
    return report


@program()
def caught_error_and_rollback_then_report(db, publish):
    try:
        publish("credited")
        execute(db, ORPHAN)
    except integrity_error(db):
        db.rollback()
    return execute(db, "SELECT abs(balance) FROM account ORDER BY id")
