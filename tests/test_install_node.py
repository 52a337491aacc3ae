"""`.ci/install-node` replaces a Node.js that is too old. Shell scripts stand in for the programs."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.support.paths import ROOT


@pytest.mark.parametrize(
    ("node", "is_replaced"),
    [
        ("exit 127", True),
        ("echo v18.19.0", True),
        ("echo v20.9.0", True),
        ("echo v20.19.0", False),
        ("echo v24.11.1", False),
    ],
)
@pytest.mark.needs_linux
def test_only_a_missing_or_old_node_is_replaced(tmp_path: Path, node: str, is_replaced: bool) -> None:
    for name, script in {"node": node, "npm": "", "micromamba": 'echo "$@"'}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    assert os.access(tmp_path / "micromamba", os.X_OK), "the real micromamba would run"
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    command = [ROOT / ".ci/install-node", tmp_path / "nodejs"]
    ran = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=True)
    assert (f"-p {tmp_path / 'nodejs'} " in ran.stdout) == is_replaced
