"""Every relative link in a Markdown file leads to an existing file and heading."""

import re
from collections.abc import Iterator
from pathlib import Path

from tests.support.project_files import PAGES, anchors, faults, prose

RELATIVE_LINK = re.compile(r"\]\((?!\w+:)([^)\s#]*)#?([^)\s]*)\)")


def broken_links(page: Path) -> Iterator[str]:
    for name, anchor in RELATIVE_LINK.findall(re.sub(r"`[^`\n]*`", "", prose(page))):
        target = page.parent / name if name else page
        if not target.exists():
            yield name
        elif anchor and target.suffix == ".md" and anchor not in anchors(target):
            yield f"{name}#{anchor}"


def test_relative_links_resolve() -> None:
    assert faults(PAGES, broken_links) == []


def test_a_missing_file_and_a_missing_heading_are_found(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(
        "# Is it `ready`?\n[a](#is-it-ready) [b](page.md) [c](https://example.org/x) `d[0](x)`\n"
        "```\n# Comment\ne[0](x)\n```\n[`f`](gone.md) [g](page.md#comment)\n",
        encoding="utf-8",
    )
    assert list(broken_links(page)) == ["gone.md", "page.md#comment"]
