"""Fill another virtual environment with the client's dependencies and point it at this checkout."""

import subprocess
import sys
import tomllib
from collections.abc import Sequence
from pathlib import Path

import tallymq

ROOT = Path(__file__).resolve().parents[2]


def requirements() -> list[str]:
    """Return the client's requirements as pyproject.toml states them."""
    return tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]["dependencies"]


def install(environment: Path, pip_arguments: Sequence[str]) -> Path:
    """Install packages into an environment, make it import this checkout's TallyMQ, and return its Python."""
    python = environment / "bin" / "python"
    subprocess.run([sys.executable, "-m", "pip", "--python", python, "install", "-qq", *pip_arguments], check=True)
    (site_packages,) = environment.glob("lib/python3*/site-packages")
    (site_packages / "tallymq.pth").write_text(f"{Path(tallymq.__file__).parents[1]}\n", encoding="utf-8")
    return python
