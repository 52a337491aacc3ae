"""Prepares an earlier commit, so that this tree's Python load programs run on its SDK."""

import shutil
from pathlib import Path

from tests.compatibility.releases import export


def export_with_load(commit: str, folder: Path) -> dict[str, str]:
    """Like `export`, and give the commit's load package the name under which the benchmarks import it."""
    code = export(commit, folder)
    package = folder / "site/tallymq"
    if (package / "load").exists():
        bench = package / "cli/bench"
        shutil.copytree(package / "load", bench / "load")
        bench.with_suffix(".py").rename(bench / "__init__.py")
    return code
