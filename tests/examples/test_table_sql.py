"""docs/table-sql.md has the SDK's statements. After changing a table, run `python -m tests.examples.test_table_sql`."""

import re
import textwrap
from pathlib import Path

import pytest

from tallymq.databases import schema

PAGE = Path(__file__).resolve().parents[2] / "docs" / "table-sql.md"
BLOCK = re.compile("(?<=## PostgreSQL\n```sql\n).*?(?=```)", re.DOTALL)


def laid_out(sql: str) -> str:
    """Return a statement with one column on each line."""
    if table := re.fullmatch(r"(CREATE TABLE [^(]*\()(.*)(\)[^)]*)", sql):
        columns = re.split(r", (?![^(]*\))", table[2])
        return f"{table[1]}\n  " + ",\n  ".join(columns) + f"\n{table[3]};\n"
    return textwrap.fill(f"{sql};", 116, subsequent_indent="  ") + "\n"


def tokens(sql: str) -> list[str]:
    return re.findall(r"'[^']*'|\w+|\S", sql)


def sql_of_page(dialect: str) -> str:
    """Return the page's block for PostgreSQL, or the script that it links for another database."""
    text = PAGE.read_text("utf-8")
    if dialect == "postgresql":
        return BLOCK.search(text)[0]
    script = PAGE.parent / re.search(rf"\]\((\S+/{dialect}\.sql)\)", text)[1]
    return re.sub(r"--.*", "", script.read_text("utf-8"))


@pytest.mark.parametrize("dialect", ["postgresql", "mysql", "sqlite"])
def test_the_manual_shows_the_sql_of_the_sdk(dialect):
    shown = sql_of_page(dialect)
    wanted = "".join(f"{sql};" for sql in schema.statements(dialect))
    assert tokens(shown) == tokens(wanted), "run: make stubs && python -m tests.examples.test_table_sql"


if __name__ == "__main__":
    block = "".join(map(laid_out, schema.statements("postgresql")))
    PAGE.write_text(BLOCK.sub(block, PAGE.read_text("utf-8"), count=1), "utf-8")
