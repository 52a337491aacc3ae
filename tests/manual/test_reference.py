"""The manual has every option, setting and variable, and the site's search finds each."""

import json
import re
import shutil
import subprocess
from fnmatch import fnmatch
from pathlib import Path

import pytest

from docs.site import commands, settings
from tallymq.doctor import _examine
from tallymq.service.config.loading import load
from tests.manual import names
from tests.support.paths import ROOT
from tests.support.project_files import files

CODE = re.compile(r"^```.*?^```|`[^`\n]+`", re.MULTILINE | re.DOTALL)
BUILD_S = 600


def test_every_name_is_code_on_its_page() -> None:
    pages = {
        str(path.relative_to(ROOT).with_suffix("")): path.read_text("utf-8")
        for path in files("docs", suffixes=(".md",))
    }
    pages |= {f"docs/commands/{name}": text for name, text in commands.pages().items()}
    missing = {}
    for pattern, wanted in names.in_markdown().items():
        code = " ".join(part for name, text in pages.items() if fnmatch(name, pattern) for part in CODE.findall(text))
        written = {*re.findall(r"[\w.-]+", code), *re.findall(r"\w+", code)}
        if lacking := wanted - written:
            missing[pattern] = sorted(lacking)
    assert missing == {}


def test_the_table_of_settings_is_current(tmp_path: Path) -> None:
    page = Path(shutil.copy(ROOT / "docs/configuration.md", tmp_path))
    assert not settings.refresh(page), "run: make docs"


def test_a_wrong_row_of_the_table_of_settings_is_rewritten(tmp_path: Path) -> None:
    current = (ROOT / "docs/configuration.md").read_text("utf-8")
    page = tmp_path / "configuration.md"
    page.write_text(current.replace("`6000`", "`5`"), "utf-8")
    assert settings.refresh(page)
    assert page.read_text("utf-8") == current


def test_the_server_ignores_the_variables_of_the_clients() -> None:
    of_clients = (ROOT / "docs/variables.md").read_text("utf-8").partition("\n## ")[2].partition("\n## The server")[0]
    environment = dict.fromkeys(names.found(r"`(TALLYMQ_\w+)`", of_clients) - {"TALLYMQ_CLUSTER"}, "x")
    assert load(None, environment, {}) == load(None, {}, {})


def test_the_doctors_table_has_each_check() -> None:
    source = "".join(path.read_text("utf-8") for path in Path(_examine.__file__).parent.glob("*.py"))
    table = (ROOT / "docs/guides/doctor.md").read_text("utf-8")
    rows = names.found(r"^\| `(\w+)` \| \[?(?:error|warning|advice)", table)
    assert rows == names.found(r'Finding\(\s*"(\w+)"', source)


@pytest.mark.soak
@pytest.mark.needs_node
def test_the_search_of_the_site_finds_every_name_on_its_page() -> None:
    subprocess.run(["make", "docs"], cwd=ROOT, check=True, timeout=BUILD_S)
    wanted = names.in_markdown() | names.in_docstrings()
    # A user may search for a Spring property by its whole name too.
    wanted["docs/guides/java"] |= {f"tallymq.{name}" for name in names.spring("TallyProperties")}
    queries = sorted(set().union(*wanted.values()))
    searched = subprocess.run(
        ["node", Path(__file__).with_name("search.js"), ROOT / "build/docs/html"],
        input=json.dumps(queries), stdout=subprocess.PIPE, text=True, check=True, timeout=BUILD_S,
    )  # fmt: skip
    hits = json.loads(searched.stdout)
    missing = [
        f"{name} on {pattern}"
        for pattern, group in wanted.items()
        for name in sorted(group)
        if not any(fnmatch(page, pattern) for page in hits[name])
    ]
    assert missing == []
