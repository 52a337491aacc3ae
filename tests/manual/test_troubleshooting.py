"""The words for which a reader in trouble searches the manual are still those of the product."""

import re

import pytest

from tests.support.paths import ROOT

PAGES = ("troubleshooting.md", "guides/shares.md")
on_each_page = pytest.mark.parametrize("name", PAGES)


def read(name: str) -> str:
    return (ROOT / "docs" / name).read_text("utf-8")


@pytest.fixture(scope="module")
def source() -> str:
    """The product's source, with the string literals joined that continue on the next line."""
    folders = ("proto", "raftlog", "sdk", "service", "txn")
    files = [path for folder in folders for path in (ROOT / folder).rglob("*.py")]
    return re.sub(r'"\n\s*f?"', "", "".join(path.read_text("utf-8") for path in files))


@on_each_page
def test_each_quoted_message_is_in_the_source(name: str, source: str) -> None:
    """Outside of code, these pages use quotation marks only for the product's own words."""
    prose = re.sub(r"```.*?```|`[^`]*`", "", read(name), flags=re.DOTALL)
    quotes = [" ".join(quote.split()) for quote in re.findall(r'"([^"]+)"', prose)]
    assert quotes
    assert [quote for quote in quotes if quote not in source] == []


@on_each_page
def test_each_alert_has_a_rule(name: str) -> None:
    rules = (ROOT / "packaging/prometheus/tallymq.rules.yaml").read_text("utf-8")
    alerts = set(re.findall(r"\bTallyMQ[A-Z]\w+", read(name)))
    assert alerts
    assert alerts - set(re.findall(r"alert: (\w+)", rules)) == set()


@on_each_page
def test_each_error_is_in_the_list_of_errors(name: str) -> None:
    """The list is generated from the source."""
    known = re.findall(r"^## (TMQ-\S+) (\w+)", read("errors.md"), re.MULTILINE)
    page = read(name)
    printed = set(re.findall(r"(TMQ-[A-Z]+-\d+) ([A-Z_]{4,})\b", page))
    headings = " ".join(re.findall(r"^#+ `[A-Z_]+`.*", page, re.MULTILINE))
    assert printed
    assert printed - set(known) == set()
    assert set(re.findall(r"TMQ-[A-Z]+-\d+", page)) - {code for code, _ in known} == set()
    assert set(re.findall(r"`([A-Z_]+)`", headings)) - {error for _, error in known} == set()
