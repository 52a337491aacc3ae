"""docs/table-sql.md has the SDK's statements. After changing a table, run `python -m tests.examples.test_table_sql`."""

import re
import textwrap
from pathlib import Path

import pytest

from tallymq.databases import schema

PAGE = Path(__file__).resolve().parents[2] / "docs" / "table-sql.md"
HEADINGS = {"postgresql": "PostgreSQL", "mysql": "MySQL and MariaDB", "sqlite": "SQLite"}


def block_of(dialect: str) -> re.Pattern[str]:
    return re.compile(f"(?<=## {HEADINGS[dialect]}\n```sql\n).*?(?=```)", re.DOTALL)


def laid_out(sql: str) -> str:
    """Return a statement with one column on each line."""
    if table := re.fullmatch(r"(CREATE TABLE [^(]*\()(.*)(\)[^)]*)", sql):
        columns = re.split(r", (?![^(]*\))", table[2])
        return f"{table[1]}\n  " + ",\n  ".join(columns) + f"\n{table[3]};\n"
    return textwrap.fill(f"{sql};", 116, subsequent_indent="  ") + "\n"


def tokens(sql: str) -> list[str]:
    return re.findall(r"'[^']*'|\w+|\S", sql)


@pytest.mark.parametrize("dialect", HEADINGS)
def test_the_manual_shows_the_sql_of_the_sdk(dialect):
    shown = block_of(dialect).search(PAGE.read_text("utf-8"))[0]
    wanted = "".join(f"{sql};" for sql in schema.statements(dialect))
    assert tokens(shown) == tokens(wanted), "run: python -m tests.examples.test_table_sql"


if __name__ == "__main__":
    text = PAGE.read_text("utf-8")
    for each in HEADINGS:
        text = block_of(each).sub("".join(map(laid_out, schema.statements(each))), text, count=1)
    PAGE.write_text(text, "utf-8")
