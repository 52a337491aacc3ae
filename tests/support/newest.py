"""The pins of the newest releases, and where `python -m tests.newest` installs them."""

import os
import sys
import tomllib
from pathlib import Path

from tests.support.paths import ROOT

PINS_FILE = ROOT / "tests/newest/versions.toml"
PINS: dict[str, str] = tomllib.loads(PINS_FILE.read_text("utf-8"))
IS_ON = bool(os.environ.get("TEST_ON_NEWEST"))
"""Whether the tests' helpers use these releases in place of the usual ones."""
PYTHON = ROOT / "build/python3-newest/bin/python"
"""Has the client and its drivers, but cannot run a node. The name makes the Makefile keep its link to the source."""
IS_THIS_PYTHON = Path(sys.prefix) == PYTHON.parents[1]
CLIENT_PYTHON = str(PYTHON) if IS_ON else sys.executable
SERVER_PYTHON = str(ROOT / ".venv/bin/python") if IS_THIS_PYTHON else sys.executable


def prefix(package: str) -> Path:
    """Return the folder of a package of conda-forge."""
    return ROOT / "build/newest" / f"{package}-{PINS[package]}"
