"""The commands and servers that the tests' helpers hand out are really the pinned releases."""

import json
import re
import subprocess
from pathlib import Path

import pytest

from tests.conformance.database import DIALECTS
from tests.conformance.libraries import command_of, go_program
from tests.support import toolchains
from tests.support.newest import PINS
from tests.support.paths import ROOT

pytestmark = [pytest.mark.soak, pytest.mark.needs_newest]
CONDA = PINS["conda-forge"]
PYTHON_VERSIONS = """
import importlib.metadata, json, platform, sqlite3, sys
found = {name: importlib.metadata.version(name) for name in sys.argv[1:]}
print(json.dumps([platform.python_version(), sqlite3.sqlite_version, found]))
"""


def output_of(*command):
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


@pytest.mark.parametrize(("database", "package"), [("postgresql", "postgresql"), ("mysql", "mysql-server")])
def test_the_database_is_the_pinned_one(database, package):
    with DIALECTS[database].server() as server, server.connect() as db, db.cursor() as cursor:
        cursor.execute("SELECT version()")
        (version,) = cursor.fetchone()
    assert CONDA[package] in version.split()


def test_pythons_program_runs_on_the_pins():
    interpreter = command_of("Python")[0]
    python, sqlite, packages = json.loads(output_of(interpreter, "-c", PYTHON_VERSIONS, *PINS["pypi"]))
    assert python == CONDA["python"]
    assert sqlite == CONDA["libsqlite"]
    assert packages == PINS["pypi"]


def test_gos_programs_are_built_from_the_pins():
    recorded = output_of("go", "version", "-m", go_program()[-1])
    assert recorded.splitlines()[0].endswith(f" go{PINS['go']['go']}")
    assert f"google.golang.org/grpc\tv{PINS['go']['google.golang.org/grpc']}\t" in recorded
    # Only the integration tests link the ORMs.
    modules = {name: f"v{version}" for name, version in PINS["go"].items() if name != "go"}
    selected = toolchains.go(toolchains.GO_LIBRARY / "integration", "list", "-m", *modules)
    assert dict(line.split() for line in selected.splitlines()) == modules


def test_javas_program_runs_on_the_pins():
    command = command_of("Java")
    assert output_of(command[0], "--version").split()[1].partition("-")[0] == CONDA["openjdk"]
    dependencies = Path(command[command.index("-cp") + 1].split(":")[-1]).parent
    jars = {path.name for path in dependencies.iterdir()}
    for name, version in PINS["maven"].items():
        artifact = "spring-boot" if name == "boot" else name
        assert [jar for jar in jars if re.match(rf"{artifact}-\d", jar)] == [f"{artifact}-{version}.jar"]


def test_the_program_of_nodejs_runs_on_the_pins():
    node, script, _ = command_of("Node.js")
    assert output_of(node, "--version").strip() == f"v{CONDA['nodejs']}"
    modules = Path(script).parents[1] / "node_modules"
    found = {name: json.loads((modules / name / "package.json").read_bytes())["version"] for name in PINS["npm"]}
    assert found == PINS["npm"]


def test_pip_says_why_the_newest_python_cannot_run_a_node(tmp_path):
    source = tmp_path / "source"
    output_of("git", "-C", ROOT, "checkout-index", "--all", f"--prefix={source}/")
    pip = ("-m", "pip", "--python", command_of("Python")[0], "install", "--dry-run", ".[server]")
    with pytest.raises(RuntimeError, match=r"No matching distribution .*a\.node\.needs\.python\.3\.11\.to\.3\.14"):
        toolchains.run(source, str(ROOT / ".venv/bin/python"), *pip, PYTHONSAFEPATH="")
