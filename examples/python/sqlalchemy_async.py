"""A transfer with AsyncSession: `sqlalchemy_async.py tally://localhost:7070 postgresql+asyncpg://user@localhost/bank`."""

import asyncio
import sys

from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from tallymq import AsyncTally, Message, Retry


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "account"
    id: Mapped[str] = mapped_column(primary_key=True)
    balance: Mapped[int]


async def transfer(tally: AsyncTally, sessions: async_sessionmaker[AsyncSession], amount: int) -> None:
    async with sessions.begin() as session:
        (await session.get_one(Account, "lilei")).balance = Account.balance - amount  # The database subtracts.
        await tally.publish(session, "transfers", {"to": "hanmeimei", "amount": amount}, key="hanmeimei")


async def credit(message: Message, db: AsyncSession) -> None:
    to, amount = message.json()["to"], message.json()["amount"]
    (await db.get_one(Account, to, with_for_update=True)).balance += amount


async def main(url: str, database: str) -> None:
    done = asyncio.Event()
    engine = create_async_engine(database)
    sessions = async_sessionmaker(engine)
    async with AsyncTally(url, service="bank", database=sessions) as tally:
        await tally.migrate()
        tally.declare_topic("transfers", order="key")
        tally.bind(sessions)

        @tally.consumer("transfers", ordered="key", retry=Retry(16, "1s..5m"))
        async def handle(message: Message, db: AsyncSession) -> None:
            await credit(message, db)
            done.set()

        await tally.start()
        await transfer(tally, sessions, 100)
        async with asyncio.timeout(60):
            await done.wait()
    await engine.dispose()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
