"""Tells a table without rows from one whose rows a missing grant or row-level security hides."""

from collections.abc import Generator
from typing import Literal

from tallymq._db.steps import Plain, Rows, Statement, number, text
from tallymq._db.tables import is_missing_table, is_refusal
from tallymq.exceptions import ConfigurationError

TRUSTS_POLICIES = (
    "EXISTS (SELECT FROM pg_settings WHERE name = 'row_security' AND setting = 'on' "
    "AND source IN ('user', 'database user', 'client', 'session'))"
)
"""An SQL condition that holds if row_security was set explicitly for the role or the connection. That is how an
operator declares that the role's policies hide no row that the client needs.
"""
POLICY_HINT = (
    "Give the role BYPASSRLS. If its policies show all rows that it needs, say so: "
    "ALTER ROLE the_role SET row_security = on"
)
_POLICIES = (
    "SELECT CAST(polpermissive AS integer), pg_get_expr(polqual, polrelid) FROM pg_policy "
    "WHERE polrelid = to_regclass(?) AND polcmd IN ('*', 'r') AND polqual IS NOT NULL AND EXISTS "
    "(SELECT FROM unnest(polroles) AS id WHERE CASE WHEN id = 0 THEN true ELSE pg_has_role(id, 'USAGE') END)"
)
_ACCESS = (
    "SELECT CAST(has_table_privilege(oid, 'SELECT') AS integer), CAST(row_security_active(oid) AS integer), "
    "CAST(relkind = 'r' AND pg_relation_size(oid) = 0 AS integer) FROM pg_class WHERE oid = to_regclass(?)"
)


class Unreadable(ConfigurationError):
    """A table may have rows that this role cannot see. A consumer's messages wait until the role can see them."""


def may_have_rows(dialect: str, table: str) -> Generator[Statement, Rows, bool]:
    """Return True if an optional table can be queried, and False if it certainly has no rows. Raises Unreadable.

    Unlike a failed query of the table, this function leaves an open transaction usable.
    """
    if dialect == "postgresql":
        return (yield from _ask_catalog(table))
    if dialect == "sqlite":
        return bool((yield Statement("SELECT 1 FROM sqlite_master WHERE name = ?", [table])).rows)
    try:
        # MySQL's catalog omits the tables on which the user has no rights.
        yield Statement(f"SELECT 1 FROM {table} WHERE 1 = 0")  # noqa: S608 - a constant
    except Exception as error:
        if is_missing_table(error):
            return False
        if is_refusal(error):
            raise _not_granted(table) from error
        raise
    return True


def _ask_catalog(table: str) -> Generator[Statement, Rows, bool]:
    if not (found := (yield Statement(_ACCESS, [table])).rows):
        return False
    is_granted, has_policies, is_empty = map(number, found[0])
    if is_granted and not has_policies:
        return True
    if is_empty:
        return False
    if not is_granted:
        raise _not_granted(table)
    yield from require_unfiltered("postgresql", table)
    return True


def rows_shown(dialect: str, table: str) -> Generator[Statement, Rows, Literal["all", "some", "none"]]:
    """Return which rows of a table its policies show to this role."""
    is_active = Statement("SELECT 1 WHERE row_security_active(to_regclass(?))", [table])
    if dialect != "postgresql" or not (yield is_active).rows:
        return "all"
    policies = (yield Statement(_POLICIES, [table])).rows
    permissive = {text(condition) for is_permissive, condition in policies if number(is_permissive)}
    restrictive = {text(condition) for is_permissive, condition in policies if not number(is_permissive)}
    if "true" in permissive and restrictive <= {"true"}:
        return "all"
    return "some" if permissive else "none"


def require_unfiltered(dialect: str, table: str) -> Plain:
    """Raise Unreadable if row-level security may hide rows of a table."""
    shown = yield from rows_shown(dialect, table)
    if shown == "none" or (shown == "some" and not (yield Statement(f"SELECT 1 WHERE {TRUSTS_POLICIES}")).rows):
        raise Unreadable(f"Row-level security may hide rows of {table} from this role.", hint=POLICY_HINT)


def _not_granted(table: str) -> Unreadable:
    return Unreadable(
        f"This role may not read {table}, and so cannot tell whether it has rows.",
        hint=f"Grant SELECT on {table}. If it is missing, create it with the SQL that `tallymq migrate` prints.",
    )
