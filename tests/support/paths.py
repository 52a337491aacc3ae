"""Where the checkout is, and the environments that `make` builds in it."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# Created by `make oldest-drivers`. On PYTHONPATH it hides the drivers of .venv.
OLDEST_DRIVERS = ROOT / "build" / "oldest-drivers"
# Created by `make agents`. In .venv, their pytest plugins would slow down every run.
AGENTS_FOLDER = ROOT / "build" / "agents"
