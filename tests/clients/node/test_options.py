"""The tables of docs/guides/node-options.md agree with the package's types."""

import re

import pytest

from tests.clients.node.options import SOURCES, declared
from tests.support.paths import ROOT

PAGE = (ROOT / "docs/guides/node-options.md").read_text("utf-8")
LITERAL_DEFAULT = re.compile(r"The default is (?:(true|false|[\d,]*\d)\b|`([^`]+)`)")


def listed(section):
    """Return the second cell of each option's row."""
    text = PAGE.partition(f"\n## {section}\n")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| (`.*?) \|(.*?)\|", text, re.MULTILINE)
    return {option: cell for options, cell in rows for option in re.findall(r"\w+", options)}


@pytest.mark.parametrize("section", SOURCES)
def test_a_section_lists_exactly_the_declared_options(section):
    assert declared(section)
    assert sorted(listed(section)) == sorted(declared(section))


def test_the_defaults_are_those_of_the_types():
    wanted = {
        (section, option): match[1] or match[2]
        for section in SOURCES
        for option, comment in declared(section).items()
        if (match := LITERAL_DEFAULT.search(comment))
    }
    shown = {(section, option): re.search(r"\w[\w.:,]*", listed(section)[option])[0] for section, option in wanted}
    assert wanted["TallyOptions", "timeoutMs"] == "15,000"
    assert shown == wanted
