"""The rules of the test suite: only a `needs_...` mark skips a test, and every promise has a test in CI."""

import ast
import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import shards
from tests.support.needs import NEEDS
from tests.support.promises import PROMISES
from tests.support.tables import for_each

HERE = Path(__file__).resolve().parent
TIER_MARKS = ("long", "soak", "sample", "alone")
LEFT_OUT = "import pytest\n\n@pytest.mark.skip(reason='no')\ndef test_left_out():\n    assert True\n"
LEFT_OUT_IF = "import pytest\n\n@pytest.mark.skipif(True, reason='no')\ndef test_left_out():\n    assert True\n"
EXPECTED_TO_FAIL = "import pytest\n\n@pytest.mark.xfail(reason='no')\ndef test_expected_to_fail():\n    assert False\n"
GIVES_UP = "import pytest\n\ndef test_gives_up():\n    pytest.skip('no')\n"
GIVES_UP_LATE = "import pytest\n\n@pytest.mark.needs_fork\ndef test_gives_up():\n    pytest.skip('no')\n"
FAILS_AS_SAID = "import pytest\n\ndef test_gives_up():\n    pytest.xfail('no')\n"
WANTS_A_MODULE = "import pytest\n\ndef test_gives_up():\n    pytest.importorskip('no_such_module')\n"
BY_UNITTEST = "import unittest\n\n@unittest.skip('no')\ndef test_left_out():\n    assert True\n"
ASKS_NOTHING = (
    "import pytest\n\n@pytest.mark.parametrize('case', [])\ndef test_of_no_case(case):\n    assert case is None\n"
)
LEAVES_ALL_OUT = "import pytest\n\npytest.skip('no', allow_module_level=True)\n"
PASSES = "def test_passes():\n    assert True\n"
WANTS_WHAT_IS_MISSING = "import pytest\n\n@pytest.mark.needs_eatmydata\ndef test_of_it():\n    assert False\n"
OTHER_MEANS = (
    LEFT_OUT, LEFT_OUT_IF, EXPECTED_TO_FAIL, GIVES_UP, GIVES_UP_LATE, FAILS_AS_SAID, WANTS_A_MODULE, BY_UNITTEST,
    ASKS_NOTHING, LEAVES_ALL_OUT,
)  # fmt: skip

# Ways to skip a test other than a `needs_...` mark.
WAYS_OUT = frozenset(
    {
        "skip", "skipif", "skipIf", "skipUnless", "skipTest", "SkipTest", "importorskip", "xfail", "expectedFailure",
        "Skipped", "collect_ignore", "collect_ignore_glob", "pytest_ignore_collect", "pytest_deselected", "__test__",
    }
)  # fmt: skip
# Calls by which a test could probe the environment and then pass without testing anything.
QUESTIONS = frozenset(
    {
        "shutil.which", "find_program", "missing_program", "sys.platform", "os.name", "os.uname", "os.geteuid",
        "os.getuid", "importlib.util.find_spec",
    }
)  # fmt: skip
QUESTION_ENDINGS = frozenset(question.rpartition(".")[2] for question in QUESTIONS)
MODULES = frozenset({"os", "signal", "socket", "sys", "select", "asyncio"})
QUESTION_WORDS = QUESTIONS | {"platform.", "hasattr", "getattr", "ImportError", "ModuleNotFoundError"}
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def statements(node: ast.AST, without: tuple[type, ...] = ()) -> Iterator[ast.AST]:
    """Yield the statements within a node, at any depth, except those of and within the given types."""
    for field in ("body", "orelse", "finalbody", "handlers", "cases"):
        for child in getattr(node, field, ()):
            if not isinstance(child, without):
                yield child
                yield from statements(child, without)


def ways_out(module: ast.Module) -> Iterator[str]:
    """Yield the places where a file uses a way to skip tests."""
    for node in ast.walk(module):
        name = ""
        if isinstance(node, ast.Attribute):
            name = node.attr
        elif isinstance(node, ast.Name):
            name = node.id
        elif isinstance(node, ast.FunctionDef):
            name = node.name
        elif isinstance(node, ast.alias):
            name = node.name.rpartition(".")[2]
        if name in WAYS_OUT:
            yield f"{name} at line {getattr(node, 'lineno', '?')}"


def questions(module: ast.Module) -> Iterator[str]:
    """Yield the places where a test file probes the machine, which is the job of the marks."""
    for node in ast.walk(module):
        last = node.attr if isinstance(node, ast.Attribute) else node.id if isinstance(node, ast.Name) else ""
        # Unparsing every name would take most of this file's time.
        suspect = last in QUESTION_ENDINGS or getattr(getattr(node, "value", None), "id", "") == "platform"
        asked = ast.unparse(node) if last and suspect else ""
        if isinstance(node, ast.Call) and getattr(node.func, "id", "") in {"hasattr", "getattr"}:
            asked = ast.unparse(node) if ast.unparse(node.args[0]) in MODULES else ""
            if asked:
                yield f"{asked} at line {node.lineno}"
        if asked in QUESTIONS or asked.startswith("platform."):
            yield f"{asked} at line {node.lineno}"
        if isinstance(node, ast.ExceptHandler) and node.type is not None:
            caught = ast.unparse(node.type)
            if "ImportError" in caught or "ModuleNotFoundError" in caught:
                yield f"except {caught} at line {node.lineno}"


def early_ends(module: ast.Module) -> Iterator[str]:
    """Yield the tests that can return early and so skip their later assertions."""
    for function in statements(module):
        if isinstance(function, FUNCTIONS) and function.name.startswith("test_"):
            own = statements(function, without=FUNCTIONS)
            yield from (f"{function.name}, line {node.lineno}" for node in own if isinstance(node, ast.Return))


def skips(text: str, *, may_ask: bool = False) -> list[str]:
    """Return all such places in a formatted file. Walking a tree is slow, so its text selects the rules to apply."""
    rules = [ways_out] if any(word in text for word in WAYS_OUT) else []
    if "def test_" in text and "return" in text:
        rules.append(early_ends)
    if not may_ask and any(word in text for word in QUESTION_WORDS):
        rules.append(questions)
    module = ast.parse(text if rules else "")
    return [place for rule in rules for place in rule(module)]


def run(
    folder: Path, no_skips: str, *texts: str, path: str | None = None, options: tuple[str, ...] = ()
) -> subprocess.CompletedProcess[str]:
    """Run pytest with the project's conftest on the given files, named test_0.py and so on."""
    shutil.copy(HERE / "conftest.py", folder / "conftest.py")
    for number, text in enumerate(texts):
        (folder / f"test_{number}.py").write_text(text, encoding="utf-8")
    marks = "".join(f"    {name}: one of ours\n" for name in (*NEEDS, *TIER_MARKS))
    (folder / "pytest.ini").write_text(f"[pytest]\naddopts = --strict-markers\nmarkers =\n{marks}", encoding="utf-8")
    environment = {**os.environ, "TALLYMQ_NO_SKIPS": no_skips, "PATH": path or os.environ["PATH"]}
    environment |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(HERE.parent)}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--continue-on-collection-errors"]
    return subprocess.run(
        [*command, *options, "--rootdir", str(folder), str(folder)],
        env=environment, capture_output=True, text=True, timeout=120, check=False,
    )  # fmt: skip


@pytest.mark.parametrize("no_skips", ["", "1"])
@pytest.mark.long
def test_a_test_left_out_by_other_means_than_a_mark_fails_every_run(tmp_path: Path, no_skips: str) -> None:
    ran = run(tmp_path, no_skips, *OTHER_MEANS)
    assert ran.returncode == 1, ran.stdout
    for number in range(len(OTHER_MEANS)):
        assert re.search(rf"^(FAILED|ERROR) \S*test_{number}\.py", ran.stdout, re.MULTILINE), OTHER_MEANS[number]
        told = rf"test_{number}\.py\S* was .*, and only a needs_\.\.\. mark may skip a test"
        assert re.search(told, ran.stdout), OTHER_MEANS[number]


@pytest.mark.long
def test_a_mark_leaves_a_test_out_where_its_program_is_missing(tmp_path: Path) -> None:
    ran = run(tmp_path, "", WANTS_WHAT_IS_MISSING, path=str(tmp_path))
    assert (ran.returncode, "1 skipped" in ran.stdout) == (0, True), ran.stdout


@pytest.mark.long
def test_in_ci_a_missing_program_fails_the_run(tmp_path: Path) -> None:
    ran = run(tmp_path, "1", WANTS_WHAT_IS_MISSING, path=str(tmp_path))
    assert (ran.returncode, "this run allows no skips: " in ran.stdout) == (1, True), ran.stdout


@pytest.mark.long
def test_a_mark_of_no_known_need_fails_the_run(tmp_path: Path) -> None:
    ran = run(tmp_path, "", WANTS_WHAT_IS_MISSING.replace("needs_eatmydata", "needs_nothing"))
    assert ran.returncode != 0, ran.stdout


@pytest.mark.long
def test_a_passing_test_passes_in_ci(tmp_path: Path) -> None:
    assert run(tmp_path, "1", PASSES).returncode == 0


@pytest.mark.long
def test_a_sample_keeps_some_cases_in_their_tier_and_the_others_run_in_the_next(tmp_path: Path) -> None:
    grid = "import pytest\n@pytest.mark.sample(3)\n@pytest.mark.parametrize('n', range(8))\ndef test_it(n):\n    pass\n"
    kept, moved = (
        re.findall(r"\[(\d)\]", run(tmp_path, "1", grid, options=("--collect-only", "-m", tier)).stdout)
        for tier in ("not soak", "soak")
    )
    assert (len(kept), sorted(kept + moved)) == (3, list("01234567"))


@pytest.mark.long
@pytest.mark.parametrize(("options", "collected"), [((), "0123"), (("--quick",), "01")])
def test_only_quick_leaves_out_files_and_only_those_of_other_tiers(tmp_path, options, collected):
    marks = ("", "@pytest.mark.long", "pytestmark = pytest.mark.long", "pytestmark = [pytest.mark.soak]")
    files = [f"import pytest\n{mark}\ndef test_it():\n    pass\n" for mark in marks]
    ran = run(tmp_path, "1", *files, options=("--collect-only", *options))
    assert sorted(re.findall(r"test_(\d)\.py::", ran.stdout)) == list(collected), ran.stdout


@pytest.mark.long
def test_the_shards_together_run_each_file_once(tmp_path):
    runs = [run(tmp_path, "1", *[PASSES] * 8, options=("--collect-only", f"--shard={n}")) for n in range(shards.COUNT)]
    collected = [number for ran in runs for number in re.findall(r"test_(\d)\.py::", ran.stdout)]
    assert sorted(collected) == list("01234567")


def test_the_files_of_every_shard_exist():
    assert [path for path in shards.IN_EVERY_SHARD if not (HERE.parent / path).exists()] == []


def names_in_ci(source: str, marks: str = "soak") -> set[str]:
    """Return the tests of a file that have none of these marks, on themselves, on a case or on the file."""
    has_mark = re.compile(rf"mark\.({marks})\b").search
    if not has_mark(source):
        return set(re.findall(r"^(?:async )?def (test_\w+)", source, re.MULTILINE))
    body = ast.parse(source).body
    if any(isinstance(node, ast.Assign) and has_mark(ast.unparse(node)) for node in body):
        return set()
    functions = [node for node in body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
    return {each.name for each in functions if not any(has_mark(ast.unparse(d)) for d in each.decorator_list)}


def test_soak_tests_do_not_count_as_run_in_ci() -> None:
    assert names_in_ci(f"@pytest.mark.soak\ndef test_slow():\n    pass\n{PASSES}") == {"test_passes"}
    assert names_in_ci(f"pytestmark = [pytest.mark.soak]\n{PASSES}") == set()


def test_every_promise_has_a_test_that_runs_in_ci() -> None:
    promised = set().union(*PROMISES.values())
    in_ci = set()
    for path in HERE.rglob("test_*.py"):
        source = path.read_text(encoding="utf-8")
        is_in_every_shard = path.relative_to(HERE.parent).as_posix().startswith(shards.IN_EVERY_SHARD)
        if promised.intersection(re.findall(r"def (test_\w+)", source)):
            in_ci |= names_in_ci(source, "soak" if is_in_every_shard else "soak|long")
    assert [number for number, tests in PROMISES.items() if not in_ci & tests] == []


def test_the_manual_states_each_tested_promise_once_and_no_other() -> None:
    page = (HERE.parent / "docs/promises.md").read_text("utf-8")
    assert sorted(re.findall(r"^- \*\*(P\d+)", page, re.MULTILINE)) == sorted(PROMISES)


def test_each_file_of_compatibility_tests_has_one_that_runs_in_ci() -> None:
    for path in (HERE / "compatibility").glob("test_*.py"):
        assert list(names_in_ci(path.read_text(encoding="utf-8"))), path


def test_the_marks_are_those_that_are_registered() -> None:
    settings = tomllib.loads((HERE.parent / "pyproject.toml").read_text(encoding="utf-8"))
    marks = {re.split("[:(]", line)[0] for line in settings["tool"]["pytest"]["ini_options"]["markers"]}
    assert marks == {*NEEDS, *TIER_MARKS}


@pytest.mark.long
@for_each(sorted(HERE.rglob("*.py")))
def test_no_test_file_skips_by_other_means(path: Path) -> None:
    # Only the top conftest.py turns a mark into a skip, and has the hook of --quick. It may probe the environment, and
    # so may programs and helpers.
    is_top = path == HERE / "conftest.py"
    found = skips(path.read_text(encoding="utf-8"), may_ask=is_top or not path.name.startswith(("test_", "conftest.")))
    assert sorted(each.split()[0] for each in found) == (["pytest_ignore_collect", "skip"] if is_top else []), found


@pytest.mark.parametrize(
    "text",
    [
        "import pytest\npytest.importorskip('x')\n",
        "from pytest import skip\n",
        "import unittest\nclass A(unittest.TestCase):\n    def test_a(self):\n        self.skipTest('no')\n",
        "collect_ignore = ['test_it.py']\n",
        "def test_a():\n    if shutil.which('go') is not None:\n        assert True\n",
        "def test_a():\n    if hasattr(os, 'fork'):\n        assert True\n",
        "try:\n    import x\nexcept ImportError:\n    x = None\n",
        "def test_a():\n    if not os.path.exists('/x'):\n        return\n    assert True\n",
        "async def test_a():\n    for x in found():\n        return\n    assert True\n",
    ],
)
def test_the_skip_detector_finds_every_form_of_skipping(text: str) -> None:
    assert skips(text)
