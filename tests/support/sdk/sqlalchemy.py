"""The bank's account as a SQLAlchemy model, and an engine that supports savepoints on SQLite."""

from sqlalchemy import event
from sqlalchemy.engine import Engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "account"
    id: Mapped[str] = mapped_column(primary_key=True)
    balance: Mapped[int]


def begin_by_ourselves(engine: Engine) -> None:
    """Apply SQLAlchemy's recipe for savepoints on SQLite, whose driver begins transactions too late."""

    @event.listens_for(engine, "connect")
    def leave_begin_to_us(connection: object, _record: object) -> None:
        connection.isolation_level = None

    @event.listens_for(engine, "begin")
    def begin(connection: object) -> None:
        connection.exec_driver_sql("BEGIN")
