"""Certificates for database servers."""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest


@pytest.fixture(scope="module")
def certificates():
    """Two authorities with a certificate each, in a folder that the server's user can read."""
    folder = Path(tempfile.mkdtemp(prefix="tallymq-certificates-"))
    for name in ("ours", "other"):
        command = [sys.executable, "-m", "tallymq.cli", "certs", "--out", folder / name, "db"]
        subprocess.run(command, check=True, capture_output=True)
    for path in (folder, *folder.rglob("*")):
        path.chmod(0o755)
    yield folder
    shutil.rmtree(folder)
