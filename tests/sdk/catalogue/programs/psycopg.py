"""Programs for psycopg 3, blocking and async."""

import asyncio
import contextlib
from concurrent.futures import ThreadPoolExecutor

import psycopg
from psycopg import sql
from psycopg.rows import dict_row, namedtuple_row, scalar_row
from psycopg.types.string import TextLoader

from tests.sdk.catalogue.programs import BALANCES, CREDIT, DEBIT, DUPLICATE, FEE, program
from tests.sdk.catalogue.programs.steps import publish_and_fail_to_count


class DictConnection(psycopg.Connection):
    def cursor(self, *arguments, **options):
        options.setdefault("row_factory", dict_row)
        return super().cursor(*arguments, **options)


class AsyncDictConnection(psycopg.AsyncConnection):
    def cursor(self, *arguments, **options):
        return super().cursor(*arguments, **{"row_factory": dict_row, **options})


@program("dict", row_factory=dict_row)
@program("namedtuple", row_factory=namedtuple_row)
@program("subclass", only="blocking", subclass=DictConnection)
@program("subclass", only="async", subclass=AsyncDictConnection)
@program("client_cursor", only="blocking", cursor_factory=psycopg.ClientCursor)
@program("raw_cursor", only="async", cursor_factory=psycopg.AsyncRawCursor)
@program("prepared", prepare_threshold=0)
def rows(db, publish):
    db.execute(DEBIT)
    publish("debited")
    db.commit()
    return db.execute(BALANCES).fetchall(), db.cursor(row_factory=scalar_row).execute(BALANCES).fetchall()


def serializable(db):
    db.set_isolation_level(psycopg.IsolationLevel.SERIALIZABLE)
    db.set_read_only(False)


@program("serializable", configure=serializable)
@program("autocommit", autocommit=True)
def session_settings(db, publish):
    db.execute(DEBIT)
    publish("debited")
    db.commit()
    return db.autocommit, db.isolation_level, db.read_only, db.execute("SHOW transaction_isolation").fetchone()


@program("default")
@program("autocommit", autocommit=True)
def transaction_blocks(db, publish):
    with db.transaction():
        db.execute(DEBIT)
        publish("debited")
        with contextlib.suppress(psycopg.IntegrityError), db.transaction():
            publish("opened")
            db.execute(DUPLICATE)
    with db.transaction():
        db.execute(FEE)
        publish("charged")
        raise psycopg.Rollback
    return db.execute(BALANCES).fetchall()


@program()
def transaction_block_after_commit(db, publish):
    db.execute(DEBIT)
    db.commit()
    with db.transaction():
        db.execute(CREDIT)
        publish("transferred")
    db.rollback()


@program()
def composed_statements(db, publish):
    with db.cursor() as cursor:
        cursor.execute(sql.SQL("UPDATE {} SET balance = balance - {}").format(sql.Identifier("account"), 1))
        publish("charged")
        cursor.connection.commit()
        cursor.execute(DEBIT.encode())
        return cursor.statusmessage


@program()
def copy_in(db, publish):
    with db.cursor() as cursor, cursor.copy("COPY entry (account, amount) FROM STDIN") as copy:
        copy.write_row((1, 5))
        copy.write("2\t6\n")
    db.commit()
    publish("imported")


@program()
def copy_then_failed_statistics(db, publish):
    with db.cursor().copy("COPY entry (account, amount) FROM STDIN") as copy:
        copy.write_row((1, 5))
    publish_and_fail_to_count(db, publish)


@program(keeps_all=True)
def publish_during_copy_in(db, publish):
    with db.cursor() as cursor, cursor.copy("COPY entry (account, amount) FROM STDIN") as copy:
        for account in (1, 2, 3):
            copy.write_row((account, 5))
            publish(f"imported {account}")


@program(keeps_all=True)
def publish_during_copy_out(db, publish):
    with db.cursor() as cursor, cursor.copy("COPY (SELECT id FROM invoice ORDER BY id) TO STDOUT") as copy:
        for (invoice,) in copy.rows():
            publish(f"invoice {invoice}")


@program(keeps_all=True)
def stream(db, publish):
    for (invoice,) in db.cursor().stream("SELECT id FROM invoice ORDER BY id"):
        publish(f"invoice {invoice}")


@program()
def pipeline(db, publish):
    with db.pipeline():
        db.execute(DEBIT)
        publish("debited")
        db.commit()
        cursor = db.execute(CREDIT + " RETURNING balance")
    return cursor.fetchall()


@program()
def results_of_a_script(db, publish):
    cursor = db.execute(f"{DEBIT} RETURNING balance; {CREDIT} RETURNING balance")
    publish("transferred")
    return cursor.fetchall(), cursor.nextset(), cursor.fetchall(), cursor.nextset()


@program()
def loader_and_notice_handler(db, publish):
    notices = []

    def note(notice):
        notices.append(notice.message_primary)

    db.adapters.register_loader("numeric", TextLoader)
    db.add_notice_handler(note)
    db.execute(f"DO $$ BEGIN {DEBIT}; RAISE NOTICE 'debited'; END $$")
    publish("debited")
    db.commit()
    value = db.execute("SELECT 1.50").fetchone()
    db.remove_notice_handler(note)
    return notices, value


@program(only="blocking")
def threads_share_the_connection(db, publish):
    def charge(_):
        db.execute(FEE)
        publish("charged")

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(charge, range(20)))


@program(only="async")
async def tasks_share_the_connection(db, publish):
    async def charge():
        await db.execute(FEE)
        await publish("charged")

    await asyncio.gather(*(charge() for _ in range(8)))


@program(only="blocking")
def two_phase_error_on_another_connection(db, publish):
    db.execute(DEBIT)
    publish("debited")
    with contextlib.closing(psycopg.connect(db.info.dsn)) as other:
        other.tpc_begin("report")
        try:
            other.commit()
        except psycopg.ProgrammingError as error:
            return str(error)


@program(pool=True)
def with_connection(db, publish):
    # This would close a connection that is not a pool's.
    with db:
        db.execute(DEBIT)
        publish("debited")


@program()
def transaction_block_after_rollback(db, publish):
    db.execute(DEBIT)
    db.commit()
    db.execute("SELECT 1")
    db.rollback()
    with db.transaction():
        db.execute(CREDIT)
        publish("transferred")
    db.rollback()
