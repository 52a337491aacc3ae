"""The SQL statements of docs/guides/other-languages.md."""

import re
from pathlib import Path

import psycopg

PAGE = Path(__file__).resolve().parents[2] / "docs" / "guides" / "other-languages.md"
STATEMENTS = dict(re.findall(r"```sql\n-- (\w+)[^\n]*\n(.*?)\n```", PAGE.read_text("utf-8"), re.DOTALL))


def run(connection: psycopg.Connection, name: str, *values: object) -> psycopg.RawCursor:
    """Run the page's statement of this name."""
    return psycopg.RawCursor(connection).execute(STATEMENTS[name], values)
