"""Every file and folder that the pages for contributors name exists."""

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from tests.support.paths import ROOT
from tests.support.project_files import PACKAGES, faults, files, prose

PAGES = (ROOT / "docs/ARCHITECTURE.md", ROOT / "CONTRIBUTING.md")
WORD_IN_CODE = re.compile(r"`(?:python )?([\w./*-]+)`")
TOP_FOLDERS = (*PACKAGES, "clients", "docs", "packaging", "tests")
LIBRARIES = {
    ".go": "clients/go",
    ".java": "clients/java/core/src/main/java/tallymq/internal",
    ".ts": "clients/node/src",
}
"""The folders that the table of the libraries' files starts from."""


@cache
def modules() -> list[str]:
    return [path.as_posix() for path in files(*PACKAGES)]


def missing_paths(page: Path) -> Iterator[str]:
    for name in WORD_IN_CODE.findall(prose(page)):
        folder, slash, _ = name.partition("/")
        suffix = Path(name).suffix
        if "NAME" in name:
            continue
        if slash and folder in TOP_FOLDERS:
            exists = any(ROOT.glob(name))
        elif suffix in LIBRARIES:
            exists = (ROOT / LIBRARIES[suffix] / name).exists()
        elif suffix == ".py":
            # The text around a shortened path says which package it starts from.
            exists = any(module.endswith(f"/{name}") for module in modules())
        else:
            continue
        if not exists:
            yield name


def test_every_named_path_exists() -> None:
    assert faults(PAGES, missing_paths) == []


def test_a_missing_path_of_each_kind_is_found(tmp_path: Path) -> None:
    present = ["sdk/_db", "sdk/client.py", "tests/scenarios/*.txt", "_inbox/rows.py", "inbox.go", "tally.admin"]
    gone = ["sdk/_gone", "sdk/rows.py", "_db/rows.py", "markers.go", "sending/Gone.java", "sending/gone.ts"]
    page = tmp_path / "page.md"
    page.write_text(" ".join(f"`{name}`" for name in present + gone), encoding="utf-8")
    assert list(missing_paths(page)) == gone
