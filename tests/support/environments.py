"""Fill another virtual environment with the client's dependencies and point it at this checkout."""

import argparse
import subprocess
import sys
import tomllib
from collections.abc import Iterable, Sequence
from pathlib import Path

import tallymq

ROOT = Path(__file__).resolve().parents[2]


def requirements(extras: Iterable[str] = ()) -> list[str]:
    """Return the client's requirements, and those of `extras`, as pyproject.toml states them."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    return [*project["dependencies"], *(each for extra in extras for each in project["optional-dependencies"][extra])]


def install(environment: Path, pip_arguments: Sequence[str]) -> Path:
    """Install packages into an environment, make it import this checkout's TallyMQ, and return its Python."""
    python = environment / "bin" / "python"
    subprocess.run([sys.executable, "-m", "pip", "--python", python, "install", "-qq", *pip_arguments], check=True)
    (site_packages,) = environment.glob("lib/python3*/site-packages")
    (site_packages / "tallymq.pth").write_text(f"{Path(tallymq.__file__).parents[1]}\n", encoding="utf-8")
    return python


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("environment", type=Path)
    parser.add_argument("--constraint", required=True)
    parser.add_argument("--extras", required=True)
    options = parser.parse_args()
    install(options.environment, ["--constraint", options.constraint, *requirements(options.extras.split(","))])
