"""Classifies database errors by their codes, whichever driver raised them and whichever library wrapped them."""

_CONFLICTS = {"40001", "40P01", 1020, 1213}
"""PostgreSQL's serialization failure and deadlock; MariaDB's snapshot conflict and MySQL's deadlock."""
_MYSQL_NOT_COMMITTED = {1062, 1205, 1213}
"""Duplicate key, lock wait timeout and deadlock."""
SQLITE_BUSY, SQLITE_READONLY = 5, 8
_SQLITE_NOT_COMMITTED = {SQLITE_BUSY, 6, 13, 19}
"""A busy database, a locked table, a full disk and a violated constraint."""
_TIMEOUTS = {"55P03", "57014", 1205, 1969, 3024, 3572}
"""Lock and statement timeouts, and a lock that NOWAIT has not got."""
_DUPLICATE_KEYS = {"23505", 1062, 1586}
_SQLITE_DUPLICATE_KEYS = {1555, 2067}
_READ_ONLY = {"25006", 1290, 1792, 1836}
"""A write on a read-only server, or in a read-only transaction."""
IN_FAILED_TRANSACTION = "25P02"
_CAUSES_MAX = 8


def original(error: BaseException) -> BaseException:
    """Return the driver's own error, which SQLAlchemy and Django wrap."""
    return getattr(error, "orig", None) or error.__cause__ or error


def sqlstate(error: BaseException) -> str | None:
    """Return the SQLSTATE of a driver's own error. psycopg2 calls it `pgcode`."""
    return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)


def sqlite_code(error: BaseException) -> int:
    """Return the primary result code of sqlite3's own error, or 0."""
    return (getattr(error, "sqlite_errorcode", None) or 0) & 0xFF


def first_line(error: BaseException) -> str:
    """Return the first line of an error's text. Later lines may quote rows that the reader must not see."""
    return str(error).partition("\n")[0] or type(error).__name__


def codes(error: BaseException) -> set[object]:
    """Return the error's SQLSTATE and its MySQL error number, as far as it has them."""
    cause = original(error)
    # PEP 249 names this base class. The argument of any other error, such as KeyError(1213), is no error number.
    is_of_driver = any(each.__name__ == "DatabaseError" for each in type(cause).__mro__)
    return {sqlstate(cause), *(each for each in cause.args[:1] if is_of_driver and isinstance(each, int))}


def is_transient(error: BaseException) -> bool:
    """Tell whether a statement failed by a conflict or a timeout, so that it may succeed later."""
    return not codes(error).isdisjoint(_CONFLICTS | _TIMEOUTS)


def is_timeout(error: BaseException) -> bool:
    """Tell whether a statement has reached a lock timeout or a statement timeout."""
    return not codes(error).isdisjoint(_TIMEOUTS)


def is_read_only(error: BaseException) -> bool:
    """Tell whether a write was refused because the server, the session or the transaction is read-only."""
    return not codes(error).isdisjoint(_READ_ONLY)


def is_violation(error: BaseException) -> bool:
    """Tell whether a statement violated a constraint."""
    is_named = any(each.__name__ == "IntegrityError" for each in type(error).__mro__)
    return is_named or str(sqlstate(error)).startswith("23")


def is_duplicate(error: BaseException) -> bool:
    """Tell whether a statement violated a primary key or a unique constraint."""
    is_of_sqlite = getattr(original(error), "sqlite_errorcode", None) in _SQLITE_DUPLICATE_KEYS
    return is_of_sqlite or not codes(error).isdisjoint(_DUPLICATE_KEYS)


def is_conflict(error: BaseException) -> bool:
    """Tell whether the database aborted the transaction because of a concurrent one, so that a retry may succeed.

    The conflict may be behind a later error: after MySQL's deadlock, rolling back a savepoint fails too.
    """
    cause: BaseException | None = error
    for _ in range(_CAUSES_MAX):
        if cause is None or not codes(cause).isdisjoint(_CONFLICTS):
            return cause is not None
        cause = cause.__cause__ or cause.__context__
    return False


def is_ambiguous(dialect: str, error: BaseException) -> bool:
    """Tell whether a failed COMMIT may have committed. A constraint or serialization error rules that out."""
    if dialect == "sqlite":
        return sqlite_code(error) not in _SQLITE_NOT_COMMITTED
    if dialect == "mysql":
        return not error.args or error.args[0] not in _MYSQL_NOT_COMMITTED
    state = sqlstate(error)
    return not isinstance(state, str) or state == "40003" or state[:2] not in {"23", "40"}
