"""Finds the code of docs/libraries.md."""

import re

from tests.support.paths import ROOT

PAGE = (ROOT / "docs/libraries.md").read_text("utf-8")


def blocks(language, text=PAGE):
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.DOTALL | re.MULTILINE)


def section(heading_start):
    """Return the text of a section of the third level, with its subsections."""
    return re.search(rf"\n### ({heading_start}.*?)\n###? ", PAGE, re.DOTALL)[1]


SHARED = blocks("python")[0]
"""The client and the function `pay`, which the other examples use."""
