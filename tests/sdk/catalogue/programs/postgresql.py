"""Programs for psycopg and psycopg2 that use PostgreSQL's own features."""

import contextlib

from tests.sdk.catalogue.programs import BALANCES, CREDIT, DEBIT, DUPLICATE, FEE, execute, program


@program()
def set_for_the_session(db, publish):
    execute(db, "SET lock_timeout = '7s'")
    execute(db, DEBIT)
    publish("debited")
    db.commit()
    return execute(db, "SHOW lock_timeout")


@program()
def set_local(db, publish):
    before = execute(db, "SHOW statement_timeout")
    execute(db, "SET LOCAL statement_timeout = '9s'")
    execute(db, DEBIT)
    publish("debited")
    return before, execute(db, "SHOW statement_timeout")


@program()
def set_local_ends_with_commit(db, publish):
    execute(db, "SELECT set_config('app.tenant', 'acme', true)")
    execute(db, "SET LOCAL TIME ZONE 'Asia/Tokyo'")
    execute(db, DEBIT)
    publish("debited")
    db.commit()
    return execute(db, "SELECT current_setting('app.tenant'), current_setting('TimeZone')")


@program()
def reset_all(db, publish):
    execute(db, "SET work_mem = '8MB'")
    execute(db, DEBIT)
    publish("debited")
    execute(db, "RESET ALL")
    return execute(db, "SHOW work_mem")


@program()
def isolation_level_as_first_statement(db, publish):
    execute(db, "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
    execute(db, DEBIT)
    publish("debited")
    return execute(db, "SHOW transaction_isolation")


@program()
def read_only_report_after_commit(db, publish):
    execute(db, DEBIT)
    publish("debited")
    db.commit()
    execute(db, "SET TRANSACTION READ ONLY")
    report = execute(db, BALANCES)
    db.commit()
    execute(db, FEE)
    return report


@program(options="-c standard_conforming_strings=off -c escape_string_warning=off")
def backslash_escapes(db, publish):
    execute(db, r"INSERT INTO log (line) VALUES ('it\'s done; COMMIT; really')")
    publish("logged")


@program()
def quoted_text(db, publish):
    execute(db, r"INSERT INTO log (line) VALUES ('C:\'), ('; COMMIT'), (E'it\'s; END'), ($x$; ROLLBACK; $x$)")
    execute(db, "INSERT INTO log (line) VALUES (%s), (%s)", ["C:\\", "'; COMMIT; --"])
    execute(db, f"DO $$ BEGIN {DEBIT}; END $$")
    publish("logged")


@program()
def function_with_atomic_body(db, publish):
    execute(db, f"CREATE OR REPLACE FUNCTION pg_temp.charge() RETURNS void BEGIN ATOMIC {FEE}; END")
    execute(db, "SELECT pg_temp.charge()")
    publish("charged")


@program()
def script(db, publish):
    execute(db, f"{DEBIT}; {CREDIT};")
    publish("transferred")


@program()
def script_with_transaction(db, publish):
    publish("transferred")
    execute(db, f"BEGIN; {DEBIT}; {CREDIT}; COMMIT;")


@program()
def script_with_two_transactions(db, publish):
    execute(db, f"BEGIN; {DEBIT}; COMMIT; BEGIN; {FEE}; ROLLBACK;")
    publish("debited")


@program()
def executemany(db, publish):
    cursor = db.cursor()
    cursor.executemany("INSERT INTO entry (account, amount) VALUES (%s, %s)", [(1, 5), (2, 6)])
    db.commit()
    publish("imported")
    return cursor.rowcount


@program()
def function_and_procedure(db, publish):
    balance = execute(db, "SELECT debit(10)")
    db.commit()
    execute(db, "CALL credit(10)")
    publish("transferred")
    return balance


STAGING = "CREATE TEMP TABLE IF NOT EXISTS staging (id int, amount int) ON COMMIT "
APPLY = "INSERT INTO entry (account, amount) SELECT id, amount FROM staging"


@program()
def staging_table_emptied_at_the_end(db, publish):
    execute(db, STAGING + "DELETE ROWS")
    execute(db, "INSERT INTO staging VALUES (1, 100)")
    execute(db, APPLY)
    publish("paid")


@program()
def staging_table_emptied_by_each_commit(db, publish):
    execute(db, STAGING + "DELETE ROWS")
    for account in (1, 2, 3):
        execute(db, "INSERT INTO staging VALUES (%s, 100)", [account])
        execute(db, APPLY)
        publish(f"paid {account}")
        db.commit()


@program()
def staging_table_dropped_by_last_commit(db, publish):
    execute(db, "CREATE TEMP TABLE staging ON COMMIT DROP AS SELECT 1 AS id, 100 AS amount")
    execute(db, APPLY)
    publish("paid")
    db.commit()


@program()
def staging_table_dropped_by_each_commit(db, publish):
    for account in (1, 2):
        execute(db, STAGING + "DROP")
        execute(db, "INSERT INTO staging VALUES (%s, 100)", [account])
        execute(db, APPLY)
        db.commit()
    publish("paid")


@program()
def deferred_constraint_met(db, publish):
    for _ in range(2):
        execute(db, "INSERT INTO card SELECT max(id) + 1 FROM account")
        execute(db, "INSERT INTO account SELECT max(id) + 1, 0 FROM account")
        publish("opened")
        db.commit()


@program(raises="violates foreign key constraint")
def deferred_constraint_violated(db, publish):
    execute(db, "INSERT INTO card VALUES (99)")
    publish("issued")


@program()
def deferred_constraint_caught_at_commit(db, publish):
    execute(db, DEBIT)
    publish("debited")
    db.commit()
    try:
        execute(db, "INSERT INTO card VALUES (99)")
        publish("issued")
        db.commit()
    except db.IntegrityError:
        db.rollback()
        return "refused"
    return "issued"


@program()
def caught_error_without_rollback(db, publish):
    execute(db, DEBIT)
    publish("debited")
    with contextlib.suppress(db.IntegrityError):
        execute(db, DUPLICATE)


@program()
def locks(db, publish):
    execute(db, "SELECT pg_advisory_xact_lock(7)")
    execute(db, "LOCK TABLE entry IN SHARE MODE")
    ((balance,),) = execute(db, "SELECT balance FROM account WHERE id = 1 FOR UPDATE")
    execute(db, "UPDATE account SET balance = %s WHERE id = 1", [balance - 10])
    publish("debited")
    db.commit()


@program()
def last_value_of_a_sequence(db, publish):
    execute(db, "INSERT INTO log (line) VALUES ('order')")
    line = execute(db, "SELECT line FROM log WHERE id = lastval()")
    publish("ordered")
    return line


@program(keeps_all=True)
def server_side_cursor(db, publish):
    with db.cursor("invoices") as cursor:
        cursor.itersize = 5
        cursor.execute("SELECT id FROM invoice ORDER BY id")
        for (invoice,) in cursor:
            publish(f"invoice {invoice}")


@program()
def server_side_cursor_with_hold(db, publish):
    with db.cursor("accounts", withhold=True) as cursor:
        cursor.itersize = 1
        cursor.execute("SELECT id FROM account ORDER BY id")
        for (account,) in cursor:
            execute(db, "INSERT INTO entry (account, amount) VALUES (%s, 1)", [account])
            publish(f"interest {account}")
            db.commit()


@program()
def cursor_name_reused_after_commit(db, publish):
    seen = []
    for _ in range(2):
        execute(db, f"DECLARE page CURSOR FOR {BALANCES}")
        seen += execute(db, "FETCH 1 FROM page")
        execute(db, DEBIT)
        db.commit()
    publish("debited")
    return seen


@program(pool=True, options="-c lock_timeout=4s")
def pool(db, publish):
    execute(db, DEBIT)
    publish("debited")
    db.commit()
    return execute(db, "SHOW lock_timeout")


@program()
def set_local_over_a_setting_of_the_session(db, publish):
    execute(db, "SET lock_timeout = '7s'")
    execute(db, "SET LOCAL lock_timeout = '1s'")
    execute(db, DEBIT)
    publish("debited")
    db.commit()
    return execute(db, "SHOW lock_timeout")


@program()
def tenant_set_in_each_transaction(db, publish):
    seen = []
    for tenant in ("acme", "globex"):
        execute(db, "SELECT set_config(%s, %s, true)", ["app.tenant", tenant])
        execute(db, DEBIT)
        publish(tenant)
        seen += execute(db, "SELECT current_setting('app.tenant')")
        db.commit()
    return seen


@program()
def tenant_set_once(db, publish):
    execute(db, "SELECT set_config(%s, %s, true)", ["app.tenant", "acme"])
    execute(db, DEBIT)
    publish("debited")
    db.commit()
    return execute(db, "SELECT current_setting('app.tenant')")


@program()
def staging_table_that_a_function_creates(db, publish):
    execute(db, f"DO $$ BEGIN {STAGING} DELETE ROWS; END $$")
    for account in (1, 2):
        execute(db, "INSERT INTO staging VALUES (%s, 100)", [account])
        execute(db, APPLY)
        publish(f"paid {account}")
        db.commit()


@program()
def staging_table_in_a_script(db, publish):
    publish("paid")
    execute(db, f"{STAGING} DELETE ROWS; INSERT INTO staging VALUES (1, 100); {APPLY}; COMMIT; {APPLY}; COMMIT")


@program()
def staging_tables_with_a_foreign_key(db, publish):
    execute(db, "CREATE TEMP TABLE IF NOT EXISTS head (id int PRIMARY KEY) ON COMMIT DELETE ROWS")
    execute(db, "CREATE TEMP TABLE IF NOT EXISTS line (id int REFERENCES head) ON COMMIT DELETE ROWS")
    for _ in range(2):
        execute(db, "INSERT INTO head VALUES (1); INSERT INTO line VALUES (1)")
        db.commit()
    publish("loaded")


@program()
def staging_table_with_an_open_cursor(db, publish):
    execute(db, "CREATE TEMP TABLE page ON COMMIT DROP AS SELECT id FROM account")
    execute(db, "DECLARE reader CURSOR FOR SELECT id FROM page")
    execute(db, DEBIT)
    publish("debited")
    db.commit()


@program()
def select_into_a_temporary_table(db, publish):
    execute(db, "SELECT id, 'set_config(' AS note INTO TEMP copy FROM account")
    db.commit()
    publish("copied")
    return execute(db, "SELECT count(*) FROM copy"), execute(db, "DROP TABLE copy")


@program()
def constraints_are_deferred_again_after_commit(db, publish):
    execute(db, DEBIT)
    db.commit()
    execute(db, "INSERT INTO card VALUES (99)")
    execute(db, "DELETE FROM card")
    publish("checked")
