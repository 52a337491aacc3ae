"""The tests of the FastAPI and Flask examples pass as a user runs them."""

import subprocess
import sys
from pathlib import Path

import pytest

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"


@pytest.mark.soak
@pytest.mark.parametrize(
    ("folder", "file", "count"),
    [("fastapi", "test_shop.py", 2), ("fastapi", "test_blocking_shop.py", 3), ("flask", "test_store.py", 2)],
)
def test_the_example_tests_pass(folder, file, count):
    command = [sys.executable, "-B", "-m", "pytest", "-q", "-p", "no:cacheprovider", file]
    ran = subprocess.run(command, cwd=EXAMPLES / folder, capture_output=True, text=True, timeout=300, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert f"{count} passed" in ran.stdout
