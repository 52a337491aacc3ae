"""The commands and servers that the tests' helpers hand out are really the pinned releases."""

import subprocess

import pytest

from tests.conformance.database import DIALECTS
from tests.conformance.libraries import command_of
from tests.support import toolchains
from tests.support.newest import PINS
from tests.support.paths import ROOT

pytestmark = [pytest.mark.soak, pytest.mark.needs_newest]
PYTHON_VERSIONS = "import platform, sqlite3; print(platform.python_version(), sqlite3.sqlite_version)"


def output_of(*command):
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


@pytest.mark.parametrize(("database", "package"), [("postgresql", "postgresql"), ("mysql", "mysql-server")])
def test_the_database_is_the_pinned_one(database, package):
    with DIALECTS[database].server() as server, server.connect() as db, db.cursor() as cursor:
        cursor.execute("SELECT version()")
        (version,) = cursor.fetchone()
    assert PINS[package] in version.split()


def test_pythons_program_runs_on_the_pins():
    interpreter = command_of("Python")[0]
    assert output_of(interpreter, "-c", PYTHON_VERSIONS).split() == [PINS["python"], PINS["libsqlite"]]


def test_pip_says_why_the_newest_python_cannot_run_a_node(tmp_path):
    source = tmp_path / "source"
    output_of("git", "-C", ROOT, "checkout-index", "--all", f"--prefix={source}/")
    pip = ("-m", "pip", "--python", command_of("Python")[0], "install", "--dry-run", ".[server]")
    with pytest.raises(RuntimeError, match=r"No matching distribution .*a\.node\.needs\.python\.3\.14"):
        toolchains.run(source, str(ROOT / ".venv/bin/python"), *pip, PYTHONSAFEPATH="")
