"""Runs `make dist` once, in a copy of the checkout that is as untidy as a developer's."""

import shutil
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.toolchains import run

STRAY_FILES = (
    "dist/stray_file.whl",
    "build/lib/tallymq/stray_file.py",
    "sdk/stray_file.py",
    "service/fronts/http/console/static/stray_file.pem",
    "clients/node/src/stray_file.ts",
    "clients/node/dist/stray_file.js",
    "clients/java/core/target/classes/stray_file.txt",
    "clients/java/starter/src/main/resources/stray_file.txt",
    "packaging/helm/tallymq/stray_file.yaml",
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
    for name in STRAY_FILES:
        (checkout / name).parent.mkdir(parents=True, exist_ok=True)
        (checkout / name).touch()
    this_venv = (f"BIN={Path(sys.executable).parent}", "--assume-old=.venv/installed")
    run(checkout, "make", "dist", *this_venv, TMPDIR=str(folder))
    built = (checkout / "dist").rename(folder / "dist")
    shutil.rmtree(checkout)
    return built
