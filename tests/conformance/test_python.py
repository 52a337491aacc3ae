"""The Python SDK passes the conformance suite."""

import sys
from pathlib import Path

import pytest

from tests.conformance.runner import assert_conforms

COMMAND = [sys.executable, "-P", str(Path(__file__).with_name("python_program.py"))]


@pytest.mark.needs_postgres
def test_python_conforms_on_postgresql(tmp_path):
    assert_conforms(COMMAND, tmp_path)


@pytest.mark.needs_mariadb
def test_python_conforms_on_mariadb(tmp_path):
    assert_conforms(COMMAND, tmp_path, database="mariadb")
