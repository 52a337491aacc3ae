"""The manual has every option, setting and variable."""

import re
import shutil
from fnmatch import fnmatch
from pathlib import Path

from docs.site import commands, settings
from tallymq.doctor import _examine
from tallymq.service.config.loading import load
from tests.manual import names
from tests.support.paths import ROOT
from tests.support.project_files import files

CODE = re.compile(r"^```.*?^```|`[^`\n]+`", re.MULTILINE | re.DOTALL)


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
