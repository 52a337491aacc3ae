"""A Sphinx extension that writes the text of each section of the manual, for static/ranking.js to search."""

import json
from collections.abc import Iterator

from docutils import nodes
from sphinx.application import Sphinx

# By the start of a page's name; the first match counts. A question is more often about using the product than about its
# history or its insides. Sphinx's own search covers the API's docstrings.
WEIGHTS = {
    "api/": 0,
    "docs/decisions/": 0.6,
    "docs/ARCHITECTURE": 0.7,
    "docs/correctness": 0.7,
    "docs/errors": 0.8,
    "docs/": 1,
    "README": 1,
    "": 0.6,
}


def _sections(app: Sphinx, name: str) -> Iterator[dict[str, object]]:
    """Yield a page's sections, each with its own text but not that of its subsections."""
    weight = next(weight for start, weight in WEIGHTS.items() if name.startswith(start))
    if not weight or "nosearch" in app.env.metadata[name]:
        return
    page = app.env.get_doctree(name)
    for markup in list(page.findall(nodes.raw)):
        markup.replace_self(nodes.Text(" "))
    for section in page.findall(nodes.section):
        own_parts = [part for part in section if not isinstance(part, nodes.section)]
        # A heading that only groups others answers nothing.
        if len(own_parts) == 1:
            continue
        yield {
            "page": name,
            "anchor": "" if section.parent is page else f"#{section['ids'][0]}",
            "title": app.env.titles[name].astext(),
            "heading": section[0].astext(),
            "text": " ".join(part.astext() for part in own_parts),
            "weight": weight,
        }


def _write(app: Sphinx, error: Exception | None) -> None:
    """Write a script rather than JSON, which a browser would not fetch for a site that is opened from the disk."""
    if error is None:
        sections = [section for name in sorted(app.env.found_docs) for section in _sections(app, name)]
        (app.outdir / "_static" / "sections.js").write_text(f"const SECTIONS = {json.dumps(sections)};\n", "utf-8")


def setup(app: Sphinx) -> None:
    """Run once all pages are read."""
    app.connect("build-finished", _write)
