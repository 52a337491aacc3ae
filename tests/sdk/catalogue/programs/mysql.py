"""Programs for PyMySQL, mysqlclient and aiomysql."""

import contextlib
from importlib import import_module

from tests.sdk.catalogue.programs import BALANCES, CREDIT, DEBIT, DUPLICATE, FEE, execute, program

MULTI_STATEMENTS = 1 << 16


def with_dict_cursors(base):
    class DictConnection(base):
        def cursor(self, kind=None):
            return super().cursor(kind or import_module(base.__module__.replace("connections", "cursors")).DictCursor)

    return DictConnection


@program("dict", cursorclass="DictCursor")
@program("unbuffered_dict", cursorclass="SSDictCursor")
@program("subclass", only="blocking", subclass=with_dict_cursors)
@program("autocommit", autocommit=True)
@program("serializable", init_command="SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE")
@program("pool", only="aiomysql", pool=True)
def rows(db, publish):
    execute(db, DEBIT)
    publish("debited")
    db.commit()
    return execute(db, BALANCES), execute(db, "SELECT @@tx_isolation"), db.get_autocommit()


@program("default")
@program("autocommit", autocommit=True)
def explicit_begin(db, publish):
    db.begin()
    execute(db, DEBIT)
    publish("debited")
    db.commit()
    execute(db, "START TRANSACTION")
    execute(db, FEE)
    publish("charged")
    db.rollback()


@program(autocommit=True)
def autocommit_off_for_a_while(db, publish):
    db.autocommit(False)
    execute(db, DEBIT)
    publish("debited")
    db.commit()
    db.autocommit(True)


@program()
def set_for_the_session(db, publish):
    execute(db, "SET time_zone = '+09:00', innodb_lock_wait_timeout = 7, @amount = 10")
    execute(db, "UPDATE account SET balance = balance - @amount WHERE id = 1")
    publish("debited")
    db.commit()
    return execute(db, "SELECT @@time_zone, @amount")


@program()
def read_only_report_after_commit(db, publish):
    execute(db, DEBIT)
    publish("debited")
    db.commit()
    execute(db, "START TRANSACTION READ ONLY")
    report = execute(db, BALANCES)
    db.commit()
    return report


@program("default")
@program("no_backslash_escapes", sql_mode="NO_BACKSLASH_ESCAPES")
@program("ansi_quotes", sql_mode="ANSI_QUOTES")
def escaped_parameters(db, publish):
    execute(db, "INSERT INTO log (line) VALUES (%s), (%s)", ["C:\\", 'done; COMMIT; it\'s "late"'])
    execute(db, "INSERT INTO log (line) VALUES (%s), (%s)", ["C:\\", "first; drop table later"])
    publish("logged")


@program()
def no_backslash_escapes_set_by_the_program(db, publish):
    execute(db, "SET sql_mode = 'NO_BACKSLASH_ESCAPES'")
    execute(db, r"INSERT INTO log (line) VALUES ('C:\'), ('done; COMMIT; really')")
    publish("logged")


@program()
def executemany(db, publish):
    with db.cursor() as cursor:
        inserted = cursor.executemany("INSERT INTO entry (account, amount) VALUES (%s, %s)", [(1, 5), (2, 6)])
        db.commit()
        updated = cursor.executemany("UPDATE account SET balance = balance - %s WHERE id = %s", [(5, 1), (6, 2)])
    publish("imported")
    return inserted, updated


@program(keeps_all=True)
def last_insert_id(db, publish):
    with db.cursor() as cursor:
        cursor.execute("INSERT INTO log (line) VALUES ('order')")
        publish("ordered")
        counts = db.affected_rows(), db.insert_id() == cursor.lastrowid
        return counts, execute(db, "SELECT line, row_count() FROM log WHERE id = last_insert_id()")


@program(cursorclass="SSCursor", keeps_all=True)
def unbuffered_cursor(db, publish):
    with db.cursor() as cursor:
        cursor.execute("SELECT id FROM invoice ORDER BY id")
        while row := cursor.fetchone():
            publish(f"invoice {row[0]}")


def run_script(db, script):
    with db.cursor() as cursor:
        cursor.execute(script)
        counts = [cursor.rowcount]
        while cursor.nextset():
            counts.append(cursor.rowcount)
    return counts


@program(client_flag=MULTI_STATEMENTS)
def script(db, publish):
    publish("transferred")
    return run_script(db, f"{DEBIT}; {CREDIT}")


@program(client_flag=MULTI_STATEMENTS)
def script_with_transaction(db, publish):
    publish("transferred")
    return run_script(db, f"BEGIN; {DEBIT}; {CREDIT}; COMMIT;")


@program()
def function_and_procedure(db, publish):
    execute(db, "SELECT debit(10)")
    with db.cursor() as cursor:
        cursor.callproc("credit", [10])
        total = list(cursor.fetchall())
    publish("transferred")
    db.commit()
    return total


# A block cannot stop the procedure's COMMIT, and reports it afterwards.
@program(not_in="block")
def procedure_that_commits(db, publish):
    execute(db, "CALL credit_and_commit(10)")
    publish("credited")


@program()
def prepared_statement(db, publish):
    execute(db, f"PREPARE debit FROM '{DEBIT}'")
    execute(db, "EXECUTE debit")
    execute(db, "DEALLOCATE PREPARE debit")
    publish("debited")


@program()
def caught_error(db, publish):
    execute(db, DEBIT)
    with contextlib.suppress(db.IntegrityError):
        execute(db, DUPLICATE)
    publish("debited")


@program()
def warnings_and_ping(db, publish):
    db.ping()
    execute(db, DUPLICATE.replace("INSERT", "INSERT IGNORE"))
    warnings = list(db.show_warnings())
    publish("opened")
    return warnings
