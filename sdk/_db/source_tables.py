"""The names of the user's tables that relays drain."""

from collections.abc import Generator

from tallymq._db.steps import Rows, Statement, text

MESSAGES = "tallymq_messages"
"""The source table that the migration creates."""
TABLES_MAX = 1_000
"""The most source tables that are listed."""


def tables() -> Generator[Statement, Rows, list[str]]:
    """Return the names of the tables that relays have drained."""
    sql = "SELECT source_table FROM tallymq_intake WHERE REPLACE(source_table, ' ', '') = source_table ORDER BY 1"
    return [text(name) for (name,) in (yield Statement(f"{sql} LIMIT {TABLES_MAX}")).rows]


def quoted(dialect: str, name: str) -> str:
    """Quote a name, which may be qualified."""
    quote = "`" if dialect == "mysql" else '"'
    return ".".join(f"{quote}{part.replace(quote, 2 * quote)}{quote}" for part in name.split("."))
