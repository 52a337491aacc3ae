"""Decides when a worker reads the watermark of a delivery's queue: before the handler, or after it.

Either is a later statement than the one that locked the key. After the handler the read costs no round trip, because it
joins the query that confirms the insert. MySQL always reads then: see `sql.key_locks`.

On PostgreSQL a handler may have set a role or a search path under which the table cannot be read. So a worker reads
before the handler until it has seen a handler leave both alone, and for good once it has seen one change either.
"""

from collections.abc import Generator, Sequence

from tallymq._db.steps import Rows, Statement, number, text
from tallymq._db.tables import is_forbidden, is_missing_table
from tallymq._inbox.session import NAMESPACE
from tallymq._inbox.sql import key_locks
from tallymq._inbox.sql.key_locks import FencingToken


class NamespaceChanged(Exception):
    """The watermark cannot be read after this handler. The transaction must run again, and will then read it first."""


class Watermarks:
    """One worker's reads of the watermarks of its group and topic."""

    def __init__(self, group: str, topic: str) -> None:
        self._group = group
        self._topic = topic
        self._keeps_namespace: bool | None = None
        """Whether every handler so far has kept its role and search path. None until that was seen once."""
        self._deferred: Sequence[FencingToken] = ()
        """The deliveries of the current transaction whose watermarks are to be read after the handler."""

    @property
    def may_defer(self) -> bool:
        """Whether the watermark is expected to be readable after a handler on PostgreSQL."""
        return bool(self._keeps_namespace)

    def defer(self, deliveries: Sequence[FencingToken]) -> None:
        """Name the deliveries that `after_handler` must test, in place of those of the previous transaction."""
        self._deferred = deliveries

    def columns(self, dialect: str) -> Statement:
        """Return what to append to the columns of the query that confirms the insert."""
        namespace = f", {NAMESPACE[dialect]}" if dialect == "postgresql" else ""
        if len(self._deferred) != 1:
            return Statement(namespace)
        watermark = key_locks.select_watermark(self._group, self._topic, self._deferred[0].queue)
        return Statement(f"{namespace}, ({watermark.sql})", watermark.parameters)

    def explain(self, dialect: str, error: Exception) -> None:
        """Raise NamespaceChanged if that is why a query with `columns` has failed."""
        if dialect == "postgresql" and self._deferred and (is_missing_table(error) or is_forbidden(error)):
            self._keeps_namespace = False
            raise NamespaceChanged from error

    def after_handler(self, dialect: str, namespace: str, found: Sequence[object]) -> Generator[Statement, Rows, bool]:
        """Return whether a deferred delivery is stale. Raises NamespaceChanged.

        Args:
            namespace: That of the session before the handler.
            found: The values of `columns`. Empty if the insert was confirmed without a query.
        """
        if dialect == "postgresql" and (found or self._deferred):
            is_kept = bool(found) and text(found[0]) == namespace
            self._keeps_namespace = is_kept and self._keeps_namespace is not False
            if self._deferred and not is_kept:
                # The query may have read the table of another schema.
                raise NamespaceChanged
        if not self._deferred:
            return False
        if len(self._deferred) == 1 and found:
            return found[-1] is not None and number(found[-1]) > self._deferred[0].token
        return bool((yield from key_locks.below_watermarks(self._group, self._topic, self._deferred)))
