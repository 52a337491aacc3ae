"""The SQL statements of clients/writing-a-client.md."""

import re
from pathlib import Path

import psycopg

from tests.support.paths import ROOT

PAGE = ROOT / "clients/writing-a-client.md"


def statements_of(page: Path) -> dict[str, str]:
    """Return a page's statements, by the name in their first line."""
    return dict(re.findall(r"```sql\n-- (\w+)[^\n]*\n(.*?)\n```", page.read_text("utf-8"), re.DOTALL))


STATEMENTS = statements_of(PAGE)
NAMING = statements_of(ROOT / "docs/table-sql.md")


def run(connection: psycopg.Connection, name: str, *values: object) -> psycopg.RawCursor:
    """Run the page's statement of this name."""
    return psycopg.RawCursor(connection).execute(STATEMENTS[name], values)
