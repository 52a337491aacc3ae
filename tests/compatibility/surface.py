"""Writes the public surface of whichever TallyMQ Python imports: `surface.py PYPROJECT FOLDER OUTPUT`."""

import json
import lzma
import os
import re
import sys
import tomllib
from pathlib import Path

from tests.compatibility.surface_declared import declared
from tests.compatibility.surface_features import features
from tests.compatibility.surface_observed import observed, three_nodes


def packaging(pyproject: Path) -> dict:
    project = tomllib.loads(pyproject.read_text(encoding="utf-8"))["project"]
    oldest_python = int(re.search(r">=3\.(\d+)", project["requires-python"])[1])
    return {
        "package extras": {"at_least": sorted(project["optional-dependencies"])},
        "package programs": {"at_least": sorted(project["scripts"])},
        "package Python 3 minor versions": {"range": [oldest_python, None]},
    }


def documented_metrics(page: Path) -> dict:
    """Describe the metrics of the reference. Some have samples, and so labels, only after minutes of a fault."""
    rows = re.findall(r"^\| `(tallymq_\w+)` \| (counter|gauge|histogram) \|([^|]*)\|", page.read_text("utf-8"), re.M)
    return {f"documented metric {name}": [kind, *sorted(re.findall(r"`(\w+)`", labels))] for name, kind, labels in rows}


def main(pyproject: Path, folder: Path, output: Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    os.environ["XDG_CONFIG_HOME"] = str(folder / "config")
    with three_nodes(folder) as machine:
        surface = packaging(pyproject) | documented_metrics(pyproject.parent / "docs/metrics.md")
        surface |= declared() | observed(machine)
        surface |= features(folder / "features", machine.client_address)
    lines = [f"{json.dumps(name)}: {json.dumps(fact)}" for name, fact in sorted(surface.items())]
    output.write_bytes(lzma.compress(("{\n" + ",\n".join(lines) + "\n}\n").encode()))


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
