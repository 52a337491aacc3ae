"""What a handler's transaction must know of its database session, and how it asks without a round trip."""

from collections.abc import Generator, Sequence

from tallymq._db.steps import Plain, Rows, Statement, text
from tallymq._inbox.locking import Locking

NAMESPACE = {
    "postgresql": "concat(current_user, ' ', current_setting('search_path'))",
    "mysql": "DATABASE()",
}
_ID = {
    "postgresql": "concat(pg_backend_pid(), '/', mod(txid_current(), 4294967296))",
    "mysql": "CONNECTION_ID() AS id",
}


class Session:
    """The session of one transaction, as it was before the handler. The next one may get another pooled connection.

    A statement of the insert appends `columns` to its own, and passes its row to `note`.

    Args:
        needs_id: Whether another connection may have to end the transaction.
        presumed_database: On MySQL, that of the previous transaction. `verify_database` must then test it.
    """

    def __init__(self, dialect: str, *, needs_id: bool = False, presumed_database: str = "") -> None:
        self._dialect = dialect
        self.namespace = presumed_database
        """What decides which table a name means: MySQL's default database, or PostgreSQL's role and search path."""
        self.id = ""
        """MySQL's connection id, or PostgreSQL's process id and transaction id."""
        self._wanted: dict[str, str] = {}
        if dialect in NAMESPACE and not presumed_database:
            self._wanted["namespace"] = NAMESPACE[dialect]
        if dialect in _ID and needs_id:
            self._wanted["id"] = _ID[dialect]

    @property
    def columns(self) -> str:
        """The expressions that are yet to be read, each after a comma."""
        return "".join(f", {each}" for each in self._wanted.values())

    def note(self, row: Sequence[object]) -> None:
        """Take the values of `columns` from the end of a row."""
        found = dict(zip(reversed(self._wanted), reversed(row), strict=False))
        self.namespace = text(found.get("namespace", self.namespace))
        self.id = text(found.get("id", self.id))
        self._wanted = {}

    def verify_database(self, insert: Locking) -> Generator[Statement, Rows, Rows]:
        """Run an INSERT whose last value is a number, and have it report whether the presumed database is wrong.

        MySQL's INSERT returns no row, but its reply carries the argument of LAST_INSERT_ID. The usual answer is 0,
        which leaves that function's result as it is on a new connection. The inserted value is the same either way.
        """
        if self._dialect != "mysql" or "namespace" in self._wanted:
            return (yield insert)
        sql = f"{insert.sql.removesuffix(')')} + 0 * LAST_INSERT_ID(HEX(DATABASE()) <> ?))"
        inserted = yield Locking(sql, [*insert.parameters, self.namespace.encode().hex().upper()])
        if inserted.insert_id != 0:
            self._wanted["namespace"] = NAMESPACE["mysql"]
        return inserted

    def read(self) -> Plain:
        """Ask in a statement of its own, if no statement of the insert has returned a row."""
        if self._wanted:
            found = yield Statement(f"SELECT {', '.join(self._wanted.values())}")
            self.note(found.rows[0])

    def restore_database(self) -> Plain:
        """On MySQL, undo a handler's USE of a tenant's database. The transaction goes on."""
        if self._dialect == "mysql":
            quoted = self.namespace.replace("`", "``")
            yield Statement(f"USE `{quoted}`")
