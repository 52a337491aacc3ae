"""Checks that the client's tables exist with their keys, that its role can use all rows, and that strangers cannot."""

from collections.abc import Generator, Iterable

from tallymq._db import steps, txn_table
from tallymq._db.exposure import exposures
from tallymq._db.keys import require_key
from tallymq._db.reach import require_all_rows
from tallymq._db.steps import Rows, Statement, text
from tallymq._db.tables import is_forbidden, is_refusal, misconfiguration
from tallymq.databases import schema
from tallymq.doctor._finding import Finding, Findings, Level
from tallymq.exceptions import ConfigurationError

_CORE = frozenset(("tallymq_txn", "tallymq_inbox", "tallymq_turn", "tallymq_outbox", "tallymq_relay"))
"""The other tables serve optional features."""
_ON_REQUEST = frozenset(("tallymq_sent", "tallymq_keeping"))
"""Only `keep_sent` needs these, and a client with that option does not start without them."""
_CATALOG = {
    "postgresql": "SELECT relname::text, (relpersistence = 'p')::int FROM pg_class "
    "WHERE relname IN ({}) AND pg_table_is_visible(oid)",
    "mysql": "SELECT table_name, COALESCE(engine = 'InnoDB', 1) FROM information_schema.tables "
    "WHERE table_name IN ({}) AND table_schema = DATABASE()",
    "sqlite": "SELECT name, 1 FROM sqlite_master WHERE name IN ({})",
}
_MYSQL_RIGHTS = {
    "SELECT": "EXPLAIN SELECT * FROM {table}",
    "INSERT": "EXPLAIN INSERT INTO {table} ({column}) VALUES (NULL)",
    "UPDATE": "EXPLAIN UPDATE {table} SET {column} = NULL",
    "DELETE": "EXPLAIN DELETE FROM {table}",
}
"""EXPLAIN needs a statement's rights and does not run it. The catalog omits the rights that come from roles."""


def existing(dialect: str) -> Generator[Statement, Rows, dict[str, bool]]:
    """Return the client's tables that the role sees, each with whether it keeps commits."""
    names = schema.table_names()
    found = yield Statement(_CATALOG[dialect].format(", ".join("?" * len(names))), names)
    return dict(sorted((text(name), bool(steps.number(is_safe))) for name, is_safe in found.rows))


def tables(dialect: str) -> Findings:
    """Find tables that are missing, or of a kind that loses commits."""
    present = yield from existing(dialect)
    found = []
    if missing := [each for each in schema.table_names() if each not in present and each not in _ON_REQUEST]:
        problem = f"Tables are missing, or hidden from this role: {', '.join(missing)}."
        fix = f"Run the SQL that `tallymq migrate {dialect}` prints, or Django's migrations, and grant access."
        if dialect == "postgresql":
            fix += " If they are in a schema of their own, add that to this role's search_path instead."
        found.append(Finding("tables", _level(missing), problem, fix))
    change = "ENGINE = InnoDB" if dialect == "mysql" else "SET LOGGED"
    return found + [
        Finding("tables", "error", f"{name} does not keep commits safely.", f"ALTER TABLE {name} {change}")
        for name, is_safe in present.items()
        if not is_safe
    ]


def keys(dialect: str) -> Findings:
    """Find tables that would take a row twice."""
    found = []
    for table in schema.PRIMARY_KEYS:
        try:
            yield from require_key(dialect, table)
        except ConfigurationError as error:
            found.append(Finding("keys", "error", error.message, error.hint))
    return found


def grants(dialect: str) -> Findings:
    """Find missing rights. If there are none, run the probe of a client's start, which rolls back."""
    present = yield from existing(dialect)
    found = []
    for table in present if dialect != "sqlite" else ():
        if rights := ", ".join((yield from _missing_rights(dialect, table))):
            fix = f"GRANT {rights} ON {table} TO {(yield from _role(dialect))}"
            found.append(Finding("grants", _level([table]), f"The role lacks {rights} on {table}.", fix))
    if "tallymq_txn" in present and all(each.level != "error" for each in found):
        try:
            yield from txn_table.probe_fence(dialect)
        except ConfigurationError:
            # `keys` reports it.
            pass
        except Exception as error:
            if wrong := misconfiguration(error, "tallymq_txn"):
                found.append(Finding("grants", "error", wrong.message, wrong.hint))
            elif not is_refusal(error):
                raise
    return found


def exposure(dialect: str) -> Findings:
    """Find rights of roles that should have none."""
    return [Finding("exposure", "warning", each.problem, each.fix) for each in (yield from exposures(dialect))]


def policies(dialect: str) -> Findings:
    """Find row-level security that may hide rows."""
    found = []
    for table in (yield from existing(dialect)):
        try:
            yield from require_all_rows(dialect, table)
        except ConfigurationError as error:
            problem = f"Row-level security may hide rows of {table} from this role."
            found.append(Finding("policies", "error", problem, error.hint))
    return found


def _level(names: Iterable[str]) -> Level:
    return "warning" if _CORE.isdisjoint(names) else "error"


def _role(dialect: str) -> Generator[Statement, Rows, str]:
    if dialect == "postgresql":
        return text((yield Statement("SELECT quote_ident(current_user)")).rows[0][0])
    user, _, host = text((yield Statement("SELECT CURRENT_USER()")).rows[0][0]).replace("`", "``").rpartition("@")
    return f"`{user}`@`{host}`"


def _missing_rights(dialect: str, table: str) -> Generator[Statement, Rows, list[str]]:
    missing = []
    definition = next(each for each in schema.statements(dialect) if f" {table} (" in each)
    for right, explain in _MYSQL_RIGHTS.items():
        if dialect == "postgresql":
            lacks = Statement("SELECT 1 WHERE NOT has_table_privilege(CAST(? AS text), ?)", [table, right])
            missing += [right] if (yield lacks).rows else []
            continue
        try:
            yield Statement(explain.format(table=table, column=definition.partition("(")[2].split()[0]))
        except Exception as error:
            if not is_refusal(error):
                raise
            missing += [right] if is_forbidden(error) and right in str(error) else []
    return missing
