"""A transfer with aiomysql: `aiomysql_pool.py tally://localhost:7070 mysql://user@localhost/bank`."""

import asyncio
import sys
from typing import Any
from urllib.parse import unquote, urlsplit

import aiomysql  # type: ignore[import-untyped]  # aiomysql ships no types

from tallymq import AsyncTally, Message, Reject, Retry


async def transfer(tally: AsyncTally, pool: Any, amount: int) -> None:
    async with pool.acquire() as connection, tally.transaction(connection) as tx:
        async with connection.cursor() as cursor:
            await cursor.execute("UPDATE account SET balance = balance - %s WHERE id = 'lilei'", (amount,))
            if cursor.rowcount == 0 and amount != 0:  # MySQL counts only the rows that changed.
                raise LookupError("no such account")
        tx.publish("transfers", {"to": "hanmeimei", "amount": amount}, key="hanmeimei")


async def credit(message: Message, db: Any) -> None:
    to, amount = message.json()["to"], message.json()["amount"]
    async with db.cursor() as cursor:
        await cursor.execute("UPDATE account SET balance = balance + %s WHERE id = %s", (amount, to))
        if cursor.rowcount == 0 and amount != 0:
            raise Reject("no such account")


async def main(url: str, database: str) -> None:
    done = asyncio.Event()
    parts = urlsplit(database)
    async with aiomysql.create_pool(
        host=parts.hostname,
        port=parts.port or 3306,
        user=unquote(parts.username or ""),
        password=unquote(parts.password or ""),
        db=parts.path.removeprefix("/"),
    ) as pool:
        async with AsyncTally(url, service="bank", database=pool) as tally:
            await tally.migrate()
            tally.declare_topic("transfers", order="key")

            @tally.consumer("transfers", ordered="key", retry=Retry(16, "1s..5m"))
            async def handle(message: Message, db: Any) -> None:
                await credit(message, db)
                done.set()

            await tally.start()
            await transfer(tally, pool, 100)
            async with asyncio.timeout(60):
                await done.wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
