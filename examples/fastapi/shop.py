"""A shop that stores an order and its message together, and ships each order exactly once.

Run it from this folder, beside a node: `uvicorn --factory shop:create_app`. See docs/guides/web-servers.md.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import APIRouter, Depends, FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse
from pydantic import BaseModel, PositiveInt
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from tallymq import AsyncTally, OutcomeUnknown, Unavailable

URL = os.environ.get("TALLY", "tally://localhost:7070")
DATABASE = os.environ.get("DATABASE", "sqlite+aiosqlite:///shop.db")


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "shop_order"
    id: Mapped[int] = mapped_column(primary_key=True)
    quantity: Mapped[int]
    shipped: Mapped[int] = mapped_column(default=0)


class NewOrder(BaseModel):
    quantity: PositiveInt


class OrderPlaced(BaseModel):
    id: int
    quantity: int


async def ship(placed: OrderPlaced, db: AsyncSession) -> None:
    order = await db.get_one(Order, placed.id, with_for_update=True)
    order.shipped += placed.quantity


async def open_session(request: Request) -> AsyncIterator[AsyncSession]:
    async with request.state.sessions() as session:
        yield session


async def get_tally(request: Request) -> AsyncTally:
    return request.state.tally


Database = Annotated[AsyncSession, Depends(open_session)]
Messages = Annotated[AsyncTally, Depends(get_tally)]
router = APIRouter()


@router.post("/orders", status_code=201)
async def place_order(new: NewOrder, session: Database, tally: Messages) -> OrderPlaced:
    async with session.begin():
        order = Order(quantity=new.quantity)
        session.add(order)
        await session.flush()
        placed = OrderPlaced(id=order.id, quantity=order.quantity)
        await tally.publish(session, "orders", placed)
    return placed


@router.get("/orders/{number}")
async def show_order(number: int, session: Database) -> dict[str, int]:
    order = await session.get(Order, number)
    if order is None:
        raise HTTPException(404)
    return {"quantity": order.quantity, "shipped": order.shipped}


async def try_again(_request: Request, _error: Exception) -> JSONResponse:
    return JSONResponse({"detail": "Nothing was stored. Try again."}, 503, {"Retry-After": "5"})


async def create_tables(engine: AsyncEngine) -> None:
    """A real application does this in its migrations."""
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)


def create_app(url: str = URL, database: str = DATABASE, timeout_s: float = 10) -> FastAPI:
    @asynccontextmanager
    async def lifespan(_app: FastAPI) -> AsyncIterator[dict[str, object]]:
        engine = create_async_engine(database)
        sessions = async_sessionmaker(engine)
        try:
            await create_tables(engine)
            tally = AsyncTally(url, service="shop", database=sessions, timeout_s=timeout_s)
            async with tally:
                tally.bind(sessions)
                await tally.migrate()
                tally.declare_topic("orders")
                tally.consumer("orders")(ship)
                await tally.start(timeout_s=30)
                yield {"tally": tally, "sessions": sessions}
        finally:
            await engine.dispose()

    app = FastAPI(lifespan=lifespan, exception_handlers={Unavailable: try_again, OutcomeUnknown: try_again})
    app.include_router(router)
    return app
