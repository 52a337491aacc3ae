"""Checks that a table still has the key by which the database refuses a second row.

Partitioning by time adds a column to the primary key, and a restore may not have built the key. PostgreSQL and SQLite
then refuse our inserts, which name the key. MySQL has no such clause, and would insert every duplicate.
"""

from collections import defaultdict

from tallymq._db.steps import Plain, Statement, number, text
from tallymq.databases.schema import PRIMARY_KEYS
from tallymq.exceptions import ConfigurationError

DUPLICATE_ENTRY = 1062
"""MySQL's warning that INSERT IGNORE found an existing row."""

_UNIQUE_COLUMNS = {
    "postgresql": "SELECT CAST(indexrelid AS bigint), CAST(attname AS text) FROM pg_index "
    "LEFT JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY (indkey[0:indnkeyatts - 1]) "
    "WHERE indrelid = to_regclass(?) AND indisunique AND indisvalid AND indimmediate "
    "AND indpred IS NULL AND indexprs IS NULL",
    "mysql": "SELECT index_name, IF(sub_part IS NULL, column_name, '') FROM information_schema.statistics "
    "WHERE table_schema = DATABASE() AND table_name = ? AND non_unique = 0",
    "sqlite": "SELECT list.name, info.name FROM pragma_index_list(?) AS list, pragma_index_info(list.name) AS info "
    'WHERE list."unique" AND NOT list.partial',
}
"""A row for each column of each unique index that covers all rows and whole values."""
_IS_TABLE = {
    "postgresql": "SELECT 1 FROM pg_class WHERE oid = to_regclass(?) AND relkind IN ('r', 'p')",
    "mysql": "SELECT 1 FROM information_schema.tables "
    "WHERE table_schema = DATABASE() AND table_name = ? AND table_type = 'BASE TABLE'",
    "sqlite": "SELECT 1 FROM sqlite_master WHERE name = ? AND type = 'table'",
}


class InsertSkipped(Exception):
    """MySQL's INSERT IGNORE has left out a row that is no duplicate. The arguments are the server's number and text."""


def require_key(dialect: str, table: str) -> Plain:
    """Raise ConfigurationError unless the table's primary key, or another unique index, has exactly our key's columns.

    A view passes, as does a table that this connection cannot see.
    """
    indexes: defaultdict[str, set[str]] = defaultdict(set)
    for index, column in (yield Statement(_UNIQUE_COLUMNS[dialect], [table])).rows:
        indexes[text(index)].add(text(column).lower())
    key = PRIMARY_KEYS[table]
    if set(key.split(", ")) in indexes.values() or not (yield Statement(_IS_TABLE[dialect], [table])).rows:
        return
    raise ConfigurationError(
        f"{table} lacks its primary key ({key}), and so would take a row twice.",
        hint="Restore that key. To partition the table, use a hash of one of its columns, and never a time.",
    )


def require_duplicates(dialect: str) -> Plain:
    """Right after `insert_or_ignore` has left out rows, raise InsertSkipped unless they were duplicates.

    INSERT IGNORE turns other errors into warnings too, such as that no partition takes the row.
    """
    if dialect != "mysql":
        return
    for level, code, message in (yield Statement("SHOW WARNINGS")).rows:
        if text(level) != "Note" and number(code) != DUPLICATE_ENTRY:
            raise InsertSkipped(number(code), text(message))
