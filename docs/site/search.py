"""A Sphinx extension that makes each name of the reference an exact hit of the search, with a link to its place.

The search by words is not enough: it splits `--dry-run`, and drops `--where` and `before` as common words.
"""

import re
from collections.abc import Iterator

from docutils import nodes
from sphinx import addnodes
from sphinx.application import Sphinx

NAME = re.compile(r"-{0,2}[A-Za-z_][\w.-]*")
OPTION_IN_HELP = re.compile(r"^  (--[\w-]+)", re.MULTILINE)


def _definitions(page: nodes.document) -> Iterator[tuple[str, nodes.Element]]:
    """Yield the names that a page defines, each with the element that holds it."""
    for table in page.findall(nodes.tgroup):
        head, *rows = table.findall(nodes.row)
        # The table of Spring's properties has their common prefix in its head.
        prefix = head[0].astext() if head[0].astext().endswith(".") else ""
        for code in (code for row in rows for code in row[0].findall(nodes.literal)):
            name = code.astext().removesuffix("=")
            yield name, code
            yield prefix + name, code
    # The arguments and attributes of Python's docstrings.
    for argument in page.findall(addnodes.literal_strong):
        yield argument.astext(), argument
    for block in page.findall(nodes.literal_block):
        if block.astext().startswith("usage: "):
            yield from ((option, block) for option in OPTION_IN_HELP.findall(block.astext()))


def _index_names(_app: Sphinx, page: nodes.document) -> None:
    """Add an index entry for the first definition of each name, so that a page is listed once."""
    places: dict[str, nodes.Element] = {}
    for name, element in _definitions(page):
        if NAME.fullmatch(name):
            places.setdefault(name.lower(), element)
    entries = []
    for name, element in places.items():
        # Sphinx drops the ids of code, so the enclosing element gets the anchor.
        anchor = f"name-{name}"
        element.parent["ids"].append(anchor)
        entries.append(("single", name, anchor, "main", None))
    page += addnodes.index(entries=entries)


def setup(app: Sphinx) -> None:
    """Run after a page is read, and before its words go to the search."""
    app.connect("doctree-read", _index_names)
