"""Runs `make dist` once, in a copy of the checkout that is as untidy as a developer's."""

import shutil
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.toolchains import run

LEFTOVERS = (
    "dist/leftover.whl",
    "build/lib/tallymq/leftover.py",
    "sdk/leftover.py",
    "service/fronts/http/console/static/leftover.pem",
    "clients/node/src/leftover.ts",
    "clients/node/dist/leftover.js",
    "clients/java/core/target/classes/leftover.txt",
    "clients/java/starter/src/main/resources/leftover.txt",
    "packaging/helm/tallymq/leftover.yaml",
)


@pytest.fixture(scope="session")
def dist(tmp_path_factory):
    """The folder of the built files. The checkout that they were built in is gone."""
    folder = tmp_path_factory.mktemp("build-machine")
    checkout = folder / "checkout"
    for name in run(ROOT, "git", "ls-files", "-z").split("\0"):
        if (ROOT / name).is_file():
            (checkout / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, checkout / name)
    run(checkout, "git", "init")
    run(checkout, "git", "add", "--force", ".")
    for name in LEFTOVERS:
        (checkout / name).parent.mkdir(parents=True, exist_ok=True)
        (checkout / name).touch()
    this_venv = (f"BIN={Path(sys.executable).parent}", "--assume-old=.venv/installed")
    run(checkout, "make", "dist", *this_venv, TMPDIR=str(folder))
    built = (checkout / "dist").rename(folder / "dist")
    shutil.rmtree(checkout)
    return built
