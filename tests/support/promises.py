"""The tests behind each promise of docs/promises.md."""

import tomllib
from pathlib import Path

_LISTS = tomllib.loads((Path(__file__).resolve().parents[1] / "promises.toml").read_text("utf-8"))
PROMISES = {number: set(tests) for number, tests in _LISTS.items()}
"""Whole functions, or single cases such as `test_raft_scenario[read_index]`."""
