"""The SQL statements of docs/guides/other-languages.md and receiving-contract.md."""

import re
from pathlib import Path

import psycopg

GUIDES = Path(__file__).resolve().parents[2] / "docs" / "guides"
PAGES = "".join((GUIDES / name).read_text("utf-8") for name in ("other-languages.md", "receiving-contract.md"))
STATEMENTS = dict(re.findall(r"```sql\n-- (\w+)[^\n]*\n(.*?)\n```", PAGES, re.DOTALL))


def run(connection: psycopg.Connection, name: str, *values: object) -> psycopg.RawCursor:
    """Run the page's statement of this name."""
    return psycopg.RawCursor(connection).execute(STATEMENTS[name], values)
