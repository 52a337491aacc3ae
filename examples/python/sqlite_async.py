"""A transfer with aiosqlite: `sqlite_async.py tally://localhost:7070 sqlite:///bank.db`."""

import asyncio
import sys

import aiosqlite

from tallymq import AsyncTally, Message, Reject, Retry


async def transfer(tally: AsyncTally, connection: aiosqlite.Connection, amount: int) -> None:
    async with tally.transaction(connection) as tx:
        cursor = await connection.execute("UPDATE account SET balance = balance - ? WHERE id = 'lilei'", (amount,))
        if cursor.rowcount == 0:
            raise LookupError("no such account")
        tx.publish("transfers", {"to": "hanmeimei", "amount": amount}, key="hanmeimei")


async def credit(message: Message, db: aiosqlite.Connection) -> None:
    to, amount = message.json()["to"], message.json()["amount"]
    cursor = await db.execute("UPDATE account SET balance = balance + ? WHERE id = ?", (amount, to))
    if cursor.rowcount == 0:
        raise Reject("no such account")


async def main(url: str, database: str) -> None:
    done = asyncio.Event()
    async with AsyncTally(url, service="bank", database=database) as tally:
        await tally.migrate()
        tally.declare_topic("transfers", order="key")

        @tally.consumer("transfers", ordered="key", retry=Retry(16, "1s..5m"))
        async def handle(message: Message, db: aiosqlite.Connection) -> None:
            await credit(message, db)
            done.set()

        await tally.start()
        async with aiosqlite.connect(database.removeprefix("sqlite:///"), timeout=30) as connection:
            await transfer(tally, connection, 100)
        async with asyncio.timeout(60):
            await done.wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
