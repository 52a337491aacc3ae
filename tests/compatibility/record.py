"""Records a release by running its code: `python -m tests.compatibility.record COMMIT [PART ...]`."""

import argparse
import tempfile
from pathlib import Path

from tests.compatibility import (
    directories,
    features,
    java_api,
    node_api,
    pipelines,
    purges,
    tables,
    tasks,
    time_steps,
    workflows,
)
from tests.compatibility.releases import RECORDINGS, export, run_python


def record_surface(code: dict[str, str], scratch: Path, output: Path) -> None:
    pyproject = Path(code["PYTHONPATH"]).parent / "pyproject.toml"
    run_python(code, "-m", "tests.compatibility.surface", pyproject, scratch, output / "surface.json.xz")


PARTS = {
    "surface": record_surface,
    "java-api": java_api.record,
    "node-api": node_api.record,
    "directories": directories.record,
    "time-steps": time_steps.record,
    "purges": purges.record,
    "tables": tables.record,
    "features": features.record,
    "workflows": workflows.record,
    "pipelines": pipelines.record,
    "tasks": tasks.record,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    parser.add_argument("parts", nargs="*", help=f"any of {', '.join(PARTS)} (default: all)")
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"unknown parts: {', '.join(sorted(unknown))}")
    with tempfile.TemporaryDirectory() as scratch:
        code = export(options.commit, Path(scratch, "release"))
        output = RECORDINGS / options.commit
        output.mkdir(parents=True, exist_ok=True)
        for part in options.parts or PARTS:
            PARTS[part](code, Path(scratch, part), output)


if __name__ == "__main__":
    main()
