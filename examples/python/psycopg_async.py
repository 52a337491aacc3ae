"""A transfer with psycopg 3 under asyncio: `psycopg_async.py tally://localhost:7070 postgresql://user@localhost/bank`."""

import asyncio
import sys
from typing import Any

import psycopg
from psycopg_pool import AsyncConnectionPool

from tallymq import AsyncTally, Message, Reject, Retry

Connection = psycopg.AsyncConnection[Any]


async def transfer(tally: AsyncTally, pool: AsyncConnectionPool[Connection], amount: int) -> None:
    async with pool.connection() as connection, tally.transaction(connection) as tx:
        cursor = await connection.execute("UPDATE account SET balance = balance - %s WHERE id = 'lilei'", (amount,))
        if cursor.rowcount == 0:
            raise LookupError("no such account")
        tx.publish("transfers", {"to": "hanmeimei", "amount": amount}, key="hanmeimei")


async def credit(message: Message, db: Connection) -> None:
    to, amount = message.json()["to"], message.json()["amount"]
    cursor = await db.execute("UPDATE account SET balance = balance + %s WHERE id = %s", (amount, to))
    if cursor.rowcount == 0:
        raise Reject("no such account")


async def main(url: str, database: str) -> None:
    done = asyncio.Event()
    async with AsyncConnectionPool[Connection](database, min_size=1, max_size=10, open=False) as pool:
        async with AsyncTally(url, service="bank", database=pool) as tally:
            await tally.migrate()
            tally.declare_topic("transfers", order="key")

            @tally.consumer("transfers", ordered="key", retry=Retry(16, "1s..5m"))
            async def handle(message: Message, db: Connection) -> None:
                await credit(message, db)
                done.set()

            await tally.start()
            await transfer(tally, pool, 100)
            async with asyncio.timeout(60):
                await done.wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
