"""The project's own files, for the tests that read them."""

import re
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from tests.support.paths import ROOT

PACKAGES = ("proto", "raftlog", "sdk", "service", "txn")
OTHERS = ("tests", "examples", "benchmarks", "packaging/release")
GENERATED = re.compile(r"_pb2(_grpc)?\.pyi?$")
BUILT = {"__pycache__", "dist", "generated", "node_modules", "tallymqv1", "target"}
DOCUMENTS = (".md", ".py", ".toml", ".proto", ".go", ".txt", ".sh", ".service", ".sql", ".json", ".java", ".js", ".ts")
CODE_BLOCK = re.compile(r"^```.*?^```", re.MULTILINE | re.DOTALL)


def files(*folders: str, suffixes: tuple[str, ...] = (".py",)) -> Iterator[Path]:
    """Return the project's files under these folders, except generated ones."""
    for folder in folders:
        for path in sorted((ROOT / folder).rglob("*")):
            if path.suffix not in suffixes or GENERATED.search(path.name):
                continue
            # The checkout itself may be in a folder with such a name.
            if BUILT.isdisjoint(path.parts[len(ROOT.parts) :]):
                yield path


def faults(paths: Iterable[Path], rule: Callable[[Path], Iterator[str]]) -> list[str]:
    """Return a rule's violations in all these files. There are too many files for one test each."""
    return [f"{path.relative_to(ROOT)}: {fault}" for path in paths for fault in rule(path)]


TEXTS = (
    *files(*PACKAGES, *OTHERS, "docs", suffixes=DOCUMENTS),
    *(path for path in (*ROOT.glob(".ci/*"), *ROOT.glob("*.md"), ROOT / "Makefile", *ROOT.glob("*.toml"))),
    *ROOT.glob("clients/*.md"),
)


PAGES = tuple(path for path in TEXTS if path.suffix == ".md")


def prose(page: Path) -> str:
    return CODE_BLOCK.sub("", page.read_text(encoding="utf-8"))


def anchors(page: Path) -> set[str]:
    """Return the anchors of a page's headings: lower case, without punctuation, with hyphens for spaces."""
    headings = re.findall(r"^#+ (.*)", prose(page), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}
