"""`pytest tests/scenarios --rewrite` writes the actual output into the scenario files, for review as a diff."""

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rewrite", action="store_true", help="write the answers into the scenario files")
