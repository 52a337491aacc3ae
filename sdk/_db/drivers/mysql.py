"""What the adapters of the MySQL drivers have in common."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from tallymq._base.flows import Flow
from tallymq._db import errors
from tallymq._db.adapter import Adapter
from tallymq._db.guard import Hooks, Observer
from tallymq._db.guard.control import Kind, parts_of
from tallymq._db.guard.intercept import intercept
from tallymq._db.guard.undone import MYSQL_GIVES_UP
from tallymq._db.steps import Rows, Statement, with_style

_REFUSE_SESSION = (
    "SIGNAL SQLSTATE '08003' SET MESSAGE_TEXT = "
    "'The db of a handler cannot reconnect: its transaction has ended with the lost connection'"
)


@contextmanager
def without_reconnects(connection: Any) -> Iterator[None]:
    """See `Adapter`. PyMySQL and aiomysql run `init_command` in each new session, and close it if that fails."""
    before = connection.init_command
    connection.init_command = _REFUSE_SESSION
    try:
        yield
    finally:
        connection.init_command = before


def hook(connection: Any, guard: Observer, base: type, close: str = "close") -> Hooks:
    """Guard a connection of any of the three drivers. Their cursors send everything through query()."""
    is_open = True

    def send(plain: Callable[..., object], sql: object, *others: object, **named: object) -> Flow[object]:
        nonlocal is_open
        try:
            result = yield from guard.statement(sql, lambda text: plain(text, *others, **named))
        except Exception as error:
            # An error packet has no status flags, so the error's number must tell whether the transaction has ended.
            is_open = is_open and errors.codes(error).isdisjoint(MYSQL_GIVES_UP)
            raise
        is_open = is_open or any(each.kind is Kind.ROLLBACK for each in parts_of("mysql", sql))
        return result

    def autocommit(plain: Callable[[object], object], value: object) -> object:
        if value and not connection.get_autocommit():
            guard.note("SET autocommit = 1")
        return plain(value)

    overrides = {close if name == "close" else name: each for name, each in guard.overrides().items()}
    if "commit" in overrides:
        overrides["begin"] = overrides["commit"]
    overrides |= {"autocommit": autocommit, "query": lambda *arguments, **named: guard.run(send(*arguments, **named))}
    return Hooks(intercept(connection, overrides, base), lambda: is_open)


class BlockingMySqlAdapter(Adapter):
    """A blocking connection. A driver's subclass adds its two classes, `in_transaction` and `begin`."""

    dialect = "mysql"
    is_async = False
    needs_mark = True
    connection_class: type
    cursor_class: type

    def own(self, connection: Any) -> None:
        """Leave START TRANSACTION and COMMIT to the steps."""
        connection.autocommit(True)

    def execute(self, connection: Any, statement: Statement) -> Rows:
        """Run one statement on a plain cursor, whatever the connection's `cursorclass` is."""
        with connection.cursor(self.cursor_class) as cursor:
            count = cursor.execute(with_style(statement.sql, "format"), tuple(statement.parameters) or None)
            return Rows(count, cursor.fetchall() if cursor.description else (), cursor.lastrowid)

    def hook(self, connection: Any, guard: Observer) -> Hooks:
        """Guard the connection."""
        return hook(connection, guard, self.connection_class)
