"""The programs of the last release's README, guides and examples run unchanged, or fail loudly with a documented step.

The release's own tests of its pages judge them. They run in a copy of the release, with today's libraries and nodes.
"""

import shutil
import subprocess
import sys
from xml.etree import ElementTree as ET

import pytest

from tests.compatibility import breaks
from tests.compatibility.releases import python_environment, unpack_commit
from tests.support.paths import ROOT
from tests.support.releases import LATEST_RELEASE

pytestmark = [pytest.mark.long, pytest.mark.needs_release]
POSTGRES = pytest.mark.needs_postgres
MARIADB = pytest.mark.needs_mariadb
GO = pytest.mark.needs_go
JAVA = pytest.mark.needs_java
NODE = pytest.mark.needs_npm
RUN_S = 1_800
TODAYS = ("clients", "proto", "tests/support", "tests/clients/java/programs")
"""The folders of the copy that are today's. Python's package is installed, so it is today's too."""
BUILT = ("__pycache__", "build", "dist", "generated", "node_modules", "target")
PYTHON = [
    *(f"tests/examples/test_{name}.py" for name in ("adapters", "bank_demo", "libraries_page", "recipes", "relay")),
    *(f"tests/examples/test_{name}.py" for name in ("short_lived", "tasks", "web_applications")),
    "tests/examples/test_table_copy.py::test_the_copy_equals_its_source[postgresql-mariadb-1]",
    "tests/examples/test_testing.py::test_the_example_tests_pass",
    "tests/examples/test_webhooks.py",
    "tests/sdk/celery/test_examples.py",
    "tests/sdk/sagas/test_command.py",
    "-k",
    "not mypy and not pyright",
]
IN_GO = ["tests/clients/go/test_module.py::test_the_example_works_in_a_new_module[by_path]"]
IN_JAVA = ["tests/clients/java/test_library.py", "-k", "the_guides_application or the_example_works"]


@pytest.fixture(scope="module")
def copy(tmp_path_factory):
    folder = tmp_path_factory.mktemp("released")
    unpack_commit(LATEST_RELEASE, folder)
    for name in TODAYS:
        shutil.rmtree(folder / name)
        shutil.copytree(ROOT / name, folder / name, ignore=shutil.ignore_patterns(*BUILT))
    (folder / ".git").symlink_to(ROOT / ".git")
    (folder / "build").symlink_to(ROOT / "build")
    # It names the library's version, which is the one change that a user makes.
    shutil.copy(ROOT / "examples/java/pom.xml", folder / "examples/java")
    return folder


def failures_of(copy, arguments, report):
    """Run some of the release's tests. Return the output of each that fails, and the names of all."""
    command = [sys.executable, "-m", "pytest", f"--junit-xml={report}", "-o", "junit_logging=all", *arguments]
    environment = python_environment({}) | {"PYTHONPATH": "", "TALLYMQ_NO_SKIPS": "1"}
    ran = subprocess.run(command, cwd=copy, env=environment, capture_output=True, text=True, timeout=RUN_S, check=False)
    assert ran.returncode in {pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED}, ran.stdout + ran.stderr
    cases = list(ET.parse(report).iter("testcase"))
    failed = [case for case in cases if {"failure", "error"} & {part.tag for part in case}]
    return {case.get("name"): "".join(case.itertext()) for case in failed}, {case.get("name") for case in cases}


def check_programs(copy, arguments, tmp_path):
    failures, names = failures_of(copy, arguments, tmp_path / "report.xml")
    expected = {each.test: each.error for each in breaks.PROGRAMS if each.test in names}
    assert failures.keys() == expected.keys(), "\n".join(failures[name][-4_000:] for name in failures.keys() - expected)
    for name, error in expected.items():
        assert error in failures[name]


@pytest.mark.needs_curl
def test_the_readme_and_the_tutorial_run_unchanged(copy, tmp_path):
    check_programs(copy, ["tests/test_readme.py"], tmp_path)


@pytest.mark.soak
@pytest.mark.parametrize(
    "arguments",
    [
        pytest.param(PYTHON, id="python", marks=[POSTGRES, MARIADB]),
        pytest.param(IN_GO, id="go", marks=[POSTGRES, GO]),
        pytest.param(IN_JAVA, id="java", marks=[POSTGRES, MARIADB, JAVA]),
        pytest.param(["tests/clients/node/test_guide.py"], id="node", marks=[POSTGRES, NODE]),
    ],
)
def test_a_program_runs_unchanged_or_fails_with_a_documented_error(copy, arguments, tmp_path):
    check_programs(copy, arguments, tmp_path)
