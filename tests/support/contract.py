"""The SQL statements of docs/guides/other-languages.md."""

import re
from pathlib import Path

import psycopg

PAGE = Path(__file__).resolve().parents[2] / "docs" / "guides" / "other-languages.md"


def statements_of(page: Path) -> dict[str, str]:
    """Return a page's statements, by the name in their first line."""
    return dict(re.findall(r"```sql\n-- (\w+)[^\n]*\n(.*?)\n```", page.read_text("utf-8"), re.DOTALL))


STATEMENTS = statements_of(PAGE)
NAMING = statements_of(PAGE.parents[1] / "table-sql.md")


def run(connection: psycopg.Connection, name: str, *values: object) -> psycopg.RawCursor:
    """Run the page's statement of this name."""
    return psycopg.RawCursor(connection).execute(STATEMENTS[name], values)
