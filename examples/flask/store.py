"""A Flask store that saves each order together with its message, and ships it exactly once."""

import os

from flask import Blueprint, Flask, current_app, request
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from tallymq import Message, Tally


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    quantity: Mapped[int]
    shipped: Mapped[int] = mapped_column(default=0)


db = SQLAlchemy(model_class=Base)
views = Blueprint("store", __name__, cli_group=None)


def create_app(**config: str) -> Flask:
    app = Flask(__name__)
    app.config["SQLALCHEMY_DATABASE_URI"] = os.environ.get("DATABASE", "sqlite:///store.db")
    app.config["TALLYMQ_URL"] = os.environ.get("TALLY", "tally://localhost:7070")
    app.config.update(config)
    app.register_blueprint(views)
    db.init_app(app)
    with app.app_context():
        tally = Tally(app.config["TALLYMQ_URL"], service="store", database=db.session)
    tally.bind(db.session)
    tally.declare_topic("orders")
    tally.consumer("orders")(ship)
    app.extensions["tallymq"] = tally
    return app


@views.post("/orders")
def place_order() -> dict[str, int]:
    order = Order(quantity=int(request.get_json()["quantity"]))
    db.session.add(order)
    db.session.flush()
    current_app.extensions["tallymq"].publish(db.session, "orders", {"id": order.id})
    db.session.commit()
    return {"id": order.id}


@views.get("/orders/<int:number>")
def show_order(number: int) -> dict[str, int]:
    return {"shipped": db.get_or_404(Order, number).shipped}


def ship(message: Message, _session: Session) -> None:
    order = db.session.get_one(Order, message.json()["id"], with_for_update=True)
    order.shipped += order.quantity
    db.session.commit()


@views.cli.command("create-tables")
def create_tables() -> None:
    db.create_all()
    current_app.extensions["tallymq"].migrate()


@views.cli.command("worker")
def worker() -> None:
    current_app.extensions["tallymq"].run()
