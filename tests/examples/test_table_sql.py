"""The scripts that docs/table-sql.md links have the SDK's statements."""

import re
from pathlib import Path

import pytest

from tallymq.databases import schema

PAGE = Path(__file__).resolve().parents[2] / "docs" / "table-sql.md"


def tokens(sql: str) -> list[str]:
    return re.findall(r"'[^']*'|\w+|\S", sql)


def sql_of_page(dialect: str) -> str:
    """Return the script that the page links for a database."""
    text = PAGE.read_text("utf-8")
    script = PAGE.parent / re.search(rf"\]\((\S+/{dialect}\.sql)\)", text)[1]
    return re.sub(r"--.*", "", script.read_text("utf-8"))


@pytest.mark.parametrize("dialect", ["postgresql", "mysql", "sqlite"])
def test_the_manual_shows_the_sql_of_the_sdk(dialect):
    shown = sql_of_page(dialect)
    wanted = "".join(f"{sql};" for sql in schema.statements(dialect))
    assert tokens(shown) == tokens(wanted), "run: make stubs"
