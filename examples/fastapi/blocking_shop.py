"""The shop with SQLModel, `def` endpoints and a blocking client: `uvicorn blocking_shop:app`."""

import asyncio
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import Depends, FastAPI, Header, HTTPException, Request
from sqlalchemy.orm import sessionmaker
from sqlmodel import Field, Session, SQLModel, create_engine

from tallymq import Message, Tally

URL = os.environ.get("TALLY", "tally://localhost:7070")
engine = create_engine(os.environ.get("DATABASE", "sqlite:///shop.db"))


class Purchase(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    quantity: int
    shipped: int = 0


class Customer(SQLModel, table=True):
    token: str = Field(primary_key=True)
    usual_quantity: int


def ship(message: Message, db: Session) -> None:
    purchase = db.get_one(Purchase, message.json()["id"], with_for_update=True)
    purchase.shipped += purchase.quantity


def create_client() -> Tally:
    tally = Tally(URL, service="shop", database=sessionmaker(engine, class_=Session))
    tally.bind(Session)
    tally.declare_topic("purchases")
    tally.consumer("purchases")(ship)
    return tally


@asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[dict[str, Tally]]:
    tally = create_client()
    try:
        await asyncio.to_thread(SQLModel.metadata.create_all, engine)
        await asyncio.to_thread(tally.migrate)
        await asyncio.to_thread(tally.start)
        yield {"tally": tally}
    finally:
        await asyncio.to_thread(tally.close)


app = FastAPI(lifespan=lifespan)


@app.post("/purchases")
def buy(quantity: int, request: Request) -> int | None:
    with Session(engine) as session:
        purchase = Purchase(quantity=quantity)
        session.add(purchase)
        session.flush()
        request.state.tally.publish(session, "purchases", {"id": purchase.id})
        session.commit()
        return purchase.id


@app.get("/purchases/{number}")
def show(number: int) -> Purchase | None:
    with Session(engine) as session:
        return session.get(Purchase, number)


def open_session() -> Iterator[Session]:
    with Session(engine) as session:
        yield session


Database = Annotated[Session, Depends(open_session)]


def current_customer(token: Annotated[str, Header()], session: Database) -> Customer:
    if (customer := session.get(Customer, token)) is None:
        raise HTTPException(401)
    return customer


def create_purchase(session: Session, quantity: int) -> Purchase:
    purchase = Purchase(quantity=quantity)
    session.add(purchase)
    session.commit()
    return purchase


@app.post("/refills")
def refill(customer: Annotated[Customer, Depends(current_customer)], session: Database, request: Request) -> int | None:
    tally = request.state.tally
    session.commit()  # Ends the transaction in which current_customer has read.
    with tally.transaction(session):
        purchase = create_purchase(session, customer.usual_quantity)
        tally.publish(session, "purchases", {"id": purchase.id})
    return purchase.id
