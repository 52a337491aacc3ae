"""The code in the guides matches the examples, and every database adapter has a guide."""

import ast
import re
import textwrap
from pathlib import Path

import pytest

from tallymq._db.adapter import _PACKAGES

ROOT = Path(__file__).resolve().parents[2]
GUIDES = ROOT / "docs" / "guides"
EXAMPLES = [
    path
    for folder in ("python", "celery", "django", "tasks", "fastapi", "flask", "webhooks")
    for path in (ROOT / "examples" / folder).rglob("*.py")
]
NAMES = {
    "sqlite3",
    "aiosqlite",
    "psycopg",
    "psycopg2",
    "asyncpg",
    "pymysql",
    "mysqlclient",
    "aiomysql",
    "sqlalchemy",
    "django",
}


@pytest.mark.parametrize(
    "page", [*sorted(GUIDES.glob("*.md")), GUIDES.parent / "reference.md"], ids=lambda page: page.name
)
def test_a_guide_shows_code_that_runs(page: Path) -> None:
    text = page.read_text(encoding="utf-8")
    code = [path.read_text(encoding="utf-8") for path in EXAMPLES]
    for block in re.findall(r"```python\n(.*?)```", text, re.DOTALL):
        ast.parse(block)  # A block neither begins indented nor lacks a body.
        assert any(textwrap.indent(block, "    " * depth) in each for depth in range(3) for each in code), block
    for link in re.findall(r"\]\(([^)#]+)\)", text):
        assert (page.parent / link).exists(), link


def test_every_adapter_has_a_guide() -> None:
    assert {name.replace("MySQLdb", "mysqlclient") for name in _PACKAGES} == NAMES
    index = (GUIDES.parent / "README.md").read_text(encoding="utf-8")
    for name in NAMES:
        assert name in index.lower()
    assert {page.name for page in GUIDES.glob("*.md")} == set(re.findall(r"\(guides/(\S+\.md)\)", index))


def test_no_sample_is_published_to_a_topic_that_an_example_consumes() -> None:
    """A reader tries both on one node, where the example would apply the sample."""
    code = "".join(path.read_text("utf-8") for path in EXAMPLES)
    consumed = set(re.findall(r'(?:consumer|receive)\("([\w.-]+)"', code))
    pages = "".join(page.read_text("utf-8") for page in (ROOT / "README.md", *GUIDES.parent.rglob("*.md")))
    # A row of the relay has further columns after its topic.
    before_topic = r"""message publish |/topics/|"topic": "|VALUES \('(?=[\w.-]+',)"""
    published = set(re.findall(rf"(?:{before_topic})([\w.-]+)\b(?!/read)", pages))
    assert "transfers" in consumed
    assert "wires" in published
    assert published & consumed == set()


@pytest.mark.parametrize("guide", ["transaction-limits.md", "go.md", "java.md", "node.md"])
def test_the_rules_count_the_exceptions_of_each_guide(guide: str) -> None:
    section = (GUIDES / guide).read_text("utf-8").partition("\n## Exceptions to the rules\n")[2]
    items = re.findall(r"^(?:- |\| (?!---).*\n(?!\| ---))", section.partition("\n#")[0] + "\n", re.MULTILINE)
    rules = " ".join((GUIDES.parent / "rules.md").read_text("utf-8").split())
    assert f"{len(items)} in [" in rules.partition(f"](guides/{guide}#exceptions-to-the-rules)")[0][-20:]
