"""A transfer with asyncpg: `asyncpg_pool.py tally://localhost:7070 postgresql://user@localhost/bank`."""

import asyncio
import sys
from typing import Any

import asyncpg  # type: ignore[import-untyped]  # asyncpg ships no types

from tallymq import AsyncTally, Message, Reject, Retry


async def transfer(tally: AsyncTally, pool: Any, amount: int) -> None:
    async with pool.acquire() as connection, tally.transaction(connection) as tx:
        status = await connection.execute("UPDATE account SET balance = balance - $1 WHERE id = 'lilei'", amount)
        if status == "UPDATE 0":
            raise LookupError("no such account")
        tx.publish("transfers", {"to": "hanmeimei", "amount": amount}, key="hanmeimei")


async def credit(message: Message, db: Any) -> None:
    to, amount = message.json()["to"], message.json()["amount"]
    status = await db.execute("UPDATE account SET balance = balance + $1 WHERE id = $2", amount, to)
    if status == "UPDATE 0":
        raise Reject("no such account")


async def main(url: str, database: str) -> None:
    done = asyncio.Event()
    async with asyncpg.create_pool(database, min_size=1) as pool:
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
