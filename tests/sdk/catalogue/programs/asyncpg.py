"""Programs for asyncpg. On the bare driver each runs inside `db.transaction()`."""

import asyncio
import contextlib
import io
import json

import asyncpg

from tests.sdk.catalogue.programs import BALANCES, CREDIT, DEBIT, DUPLICATE, FEE, program


class Row(asyncpg.Record):
    def __getattr__(self, name):
        return self[name]


class BankConnection(asyncpg.Connection):
    async def fetch(self, query, *arguments, **options):
        return [dict(row) for row in await super().fetch(query, *arguments, **options)]


@program("default")
@program("pool", pool=True)
@program("record_class", record_class=Row)
@program("subclass", connection_class=BankConnection)
@program("subclass_in_pool", pool=True, connection_class=BankConnection)
@program("no_statement_cache", statement_cache_size=0)
@program("serializable", server_settings={"default_transaction_isolation": "serializable"})
async def transfer(db, publish):
    status = await db.execute("UPDATE account SET balance = balance - $1 WHERE id = 1", 10)
    await publish("debited")
    return status, await db.fetch(BALANCES), await db.fetchval("SHOW transaction_isolation"), type(db).__name__


@program(raises="no such customer")
async def exception(db, publish):
    await db.execute(DEBIT)
    await publish("debited")
    raise LookupError("no such customer")


@program("default")
@program("pool", pool=True)
async def transaction_blocks(db, publish):
    async with db.transaction():
        await db.execute(DEBIT)
        await publish("debited")
        with contextlib.suppress(asyncpg.UniqueViolationError):
            async with db.transaction():
                await publish("opened")
                await db.execute(DUPLICATE)
    return await db.fetch(BALANCES)


@program()
async def manual_transactions(db, publish):
    for statement, ending in ((DEBIT, "commit"), (FEE, "rollback"), (CREDIT, "commit")):
        transaction = db.transaction()
        await transaction.start()
        await db.execute(statement)
        await publish(ending)
        await getattr(transaction, ending)()


@program()
async def transaction_statements(db, publish):
    await db.execute("BEGIN")
    await db.execute(DEBIT)
    await publish("debited")
    status = await db.execute("COMMIT")
    await db.execute("BEGIN")
    await db.execute(FEE)
    await publish("charged")
    return status, await db.execute("ROLLBACK")


@program()
async def savepoints(db, publish):
    await db.execute(DEBIT)
    await publish("debited")
    await db.execute("SAVEPOINT fee")
    await db.execute(FEE)
    await publish("charged")
    await db.execute("ROLLBACK TO SAVEPOINT fee")


@program()
async def script(db, publish):
    await publish("transferred")
    return await db.execute(f"{DEBIT}; DO $$ BEGIN {CREDIT}; END $$;")


@program()
async def script_with_transaction(db, publish):
    await publish("transferred")
    return await db.execute(f"BEGIN; {DEBIT}; {CREDIT}; COMMIT;")


@program()
async def executemany_and_prepared_statement(db, publish):
    await db.executemany("INSERT INTO entry (account, amount) VALUES ($1, $2)", [(1, 5), (2, 6)])
    debit = await db.prepare("SELECT debit($1)")
    await publish("imported")
    await db.execute("CALL credit(3)")
    return await debit.fetchval(1), await debit.fetchval(2)


@program()
async def copy(db, publish):
    status = await db.copy_records_to_table("entry", records=[(1, 5), (2, 6)], columns=["account", "amount"])
    await publish("imported")
    exported = io.BytesIO()
    await db.copy_from_query("SELECT account, amount FROM entry ORDER BY id", output=exported, format="csv")
    return status, exported.getvalue()


@program(keeps_all=True)
async def publish_during_copy_in(db, publish):
    async def records():
        for account in (1, 2, 3):
            await publish(f"imported {account}")
            yield account, 5

    return await db.copy_records_to_table("entry", records=records(), columns=["account", "amount"])


@program(keeps_all=True)
async def cursor(db, publish):
    async for invoice in db.cursor("SELECT id FROM invoice ORDER BY id", prefetch=5):
        await publish(f"invoice {invoice['id']}")


@program(keeps_all=True)
async def tasks_publish(db, publish):
    await asyncio.gather(db.execute(DEBIT), *(publish("reminder") for _ in range(8)))


@program()
async def type_codec(db, publish):
    await db.set_type_codec("jsonb", encoder=json.dumps, decoder=json.loads, schema="pg_catalog")
    await db.execute(DEBIT)
    await publish("debited")
    return await db.fetchval("SELECT $1::jsonb", {"amount": 10})


@program(keeps_all=True)
async def query_logger(db, publish):
    queries = []
    with db.query_logger(lambda record: queries.append(record.query)):
        await db.execute(DEBIT)
        await publish("debited")
        await db.execute(CREDIT)
    return queries


@program()
async def set_and_reset_all(db, publish):
    await db.execute("SET work_mem = '8MB'")
    await publish("debited")
    await db.execute("RESET ALL")
    await db.execute("SET lock_timeout = '7s'")
    return await db.fetchval("SHOW work_mem")


@program()
async def set_local(db, publish):
    before = await db.fetchval("SHOW statement_timeout")
    await db.execute("SET LOCAL statement_timeout = '9s'")
    await db.execute(DEBIT)
    await publish("debited")
    return before


@program(server_settings={"standard_conforming_strings": "off"})
async def backslash_escapes(db, publish):
    await db.execute(r"INSERT INTO log (line) VALUES ('it\'s done; COMMIT; really')")
    await publish("logged")


@program()
async def staging_table_emptied_at_the_end(db, publish):
    await db.execute("CREATE TEMP TABLE IF NOT EXISTS staging (id int, amount int) ON COMMIT DELETE ROWS")
    await db.copy_records_to_table("staging", records=[(1, 100)])
    await db.execute("INSERT INTO entry (account, amount) SELECT id, amount FROM staging")
    await publish("paid")


@program(raises="violates foreign key constraint")
async def deferred_constraint_violated(db, publish):
    await db.execute("INSERT INTO card VALUES (99)")
    await publish("issued")


@program()
async def caught_error_without_rollback(db, publish):
    await db.execute(DEBIT)
    await publish("debited")
    with contextlib.suppress(asyncpg.UniqueViolationError):
        await db.execute(DUPLICATE)
