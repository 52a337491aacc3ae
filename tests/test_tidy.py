"""The coding conventions that can be checked automatically."""

import ast
import gc
import io
import re
import tokenize
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.project_files import OTHERS, PACKAGES, PAGES, TEXTS, faults, files
from tests.support.promises import PROMISES

FUNCTION_LINES_MAX = 70
TEXT_COLUMNS_MAX = 120
TEST_MODULE = re.compile(r"(tests(\.\w+)*\.)?(test_\w+|conftest)\b")
# The literals are split so that this file does not match the pattern.
UNFINISHED = re.compile(r"\b(TO" r"DO|FIX" r"ME|XX" r"X|HA" r"CK)\b|NotImplemented" r"Error")
MACHINE_PATHS = re.compile(r"(?<![\w.<])/(work|home/\w+|root|Users/\w+)/")


@cache
def text(path: Path) -> str:
    return path.read_text(encoding="utf-8")


@cache
def tree(path: Path) -> ast.Module:
    return ast.parse(text(path), filename=str(path))


def statements(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the statements in a node, at any depth. They are a tenth of what `ast.walk` visits."""
    for block in ("body", "handlers", "cases", "orelse", "finalbody"):
        for statement in getattr(node, block, ()):
            yield statement
            yield from statements(statement)


def nodes_if(path: Path, pattern: str) -> Iterable[ast.AST]:
    """Return all nodes of a file, or none if its text does not match."""
    return ast.walk(tree(path)) if re.search(pattern, text(path)) else ()


@pytest.fixture(scope="module", autouse=True)
def syntax_trees() -> Iterator[None]:
    """The cached trees are millions of objects, which every garbage collection would scan, also in later files."""
    gc.disable()
    yield
    tree.cache_clear()
    gc.enable()


def functions(module: ast.Module) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    for node in statements(module):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node


def called(node: ast.AST) -> str:
    """Return the dotted name of the called function, or an empty string."""
    return dotted(node.func) if isinstance(node, ast.Call) else ""


def dotted(node: ast.expr) -> str:
    """Return `a.b.c` for a chain of attributes, with `?` for any other expression. `ast.unparse` is much slower."""
    if isinstance(node, ast.Attribute):
        return f"{dotted(node.value)}.{node.attr}"
    return node.id if isinstance(node, ast.Name) else "?"


PYTHON = tuple(files(*PACKAGES, *OTHERS))
SHIPPED = tuple(files(*PACKAGES))
TESTS = tuple(path for path in files("tests") if path.name.startswith("test_"))
PICKLES = {"pickle", "marshal", "shelve", "dill"}


def sprawling(path: Path) -> Iterator[str]:
    for function in functions(tree(path)):
        lines = (function.end_lineno or 0) - function.lineno + 1
        if lines > FUNCTION_LINES_MAX:
            yield f"{function.name} has {lines} lines"


def test_no_function_exceeds_the_line_limit() -> None:
    assert faults(PYTHON, sprawling) == []


def wrongly_imported(path: Path) -> Iterator[str]:
    for node in statements(tree(path)):
        names = [alias.name for alias in node.names] if isinstance(node, ast.Import) else []
        if isinstance(node, ast.ImportFrom):
            if node.level:
                yield f"line {node.lineno}: relative import"
            names.append(node.module or "")
        for name in names:
            if name.split(".")[0] in PACKAGES:
                yield f"line {node.lineno}: import it as tallymq.{name}"


def test_imports_are_absolute_and_by_one_name() -> None:
    assert faults(PYTHON, wrongly_imported) == []


def importing_from_a_test(path: Path) -> Iterator[str]:
    for node in statements(tree(path)):
        if isinstance(node, ast.Import | ast.ImportFrom):
            package = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            if any(TEST_MODULE.match(package + alias.name) for alias in node.names):
                yield f"line {node.lineno}: move a helper to tests/support, and a fixture to a conftest.py"


def test_nothing_is_imported_from_a_test_module_or_a_conftest() -> None:
    assert faults(PYTHON, importing_from_a_test) == []


def running_text(path: Path) -> Iterator[str]:
    for node in nodes_if(path, "|".join((*PICKLES, r"eval\(|exec\(|system\(|popen\(|shell="))):
        if isinstance(node, ast.Import):
            yield from (f"line {node.lineno}: {alias.name}" for alias in node.names if alias.name in PICKLES)
        if isinstance(node, ast.ImportFrom) and node.module in PICKLES:
            yield f"line {node.lineno}: {node.module}"
        if isinstance(node, ast.Call):
            if called(node) in {"eval", "exec", "os.system", "os.popen"}:
                yield f"line {node.lineno}: {called(node)}"
            if any(keyword.arg == "shell" for keyword in node.keywords):
                yield f"line {node.lineno}: no shell between us and a program"


def test_no_code_uses_eval_pickle_or_a_shell() -> None:
    assert faults(PYTHON, running_text) == []


def sleeping(path: Path) -> Iterator[str]:
    for node in nodes_if(path, r"sleep\("):
        if called(node) in {"time.sleep", "sleep"}:
            yield f"line {node.lineno}"


def test_tests_do_not_sleep() -> None:
    assert faults(TESTS, sleeping) == []


def unable_to_fail(path: Path) -> Iterator[str]:
    able = able_to_fail(tree(path))
    for function in functions(tree(path)):
        if function.name.startswith("test_") and function.name not in able:
            yield f"{function.name} asserts nothing"


def test_every_test_can_fail() -> None:
    assert faults(TESTS, unable_to_fail) == []


def able_to_fail(module: ast.Module) -> set[str]:
    """Return the functions of a file that can fail a test, directly or through calls within the file."""
    able = {function.name for function in functions(module) if holds(function)}
    others = [function for function in functions(module) if function.name not in able]
    calls = {one.name: {called(node).split(".")[-1] for node in ast.walk(one)} for one in others}
    able |= {
        name for name, names in calls.items() if any(one.startswith(("check", "assert", "expect")) for one in names)
    }
    while more := {name for name, names in calls.items() if name not in able and names & able}:
        able |= more
    return able


def holds(function: ast.FunctionDef | ast.AsyncFunctionDef) -> bool:
    """Return whether the function itself asserts, fails, or waits for a required event."""
    waits = ("pytest.raises", "pytest.fail", ".raises", "wait_for", "wait_until", "eventually", "until")
    asserts = any(isinstance(node, ast.Assert) for node in statements(function))
    return asserts or any(called(node).endswith(waits) for node in ast.walk(function))


def too_wide(path: Path) -> Iterator[str]:
    for number, line in enumerate(text(path).splitlines(), 1):
        # A table row cannot be wrapped.
        if len(line) > TEXT_COLUMNS_MAX and not line.startswith("|"):
            yield f"line {number} has {len(line)} columns"


def test_markdown_lines_fit_the_column_limit() -> None:
    assert faults(PAGES, too_wide) == []


def unfinished(path: Path) -> Iterator[str]:
    yield from (found.group() for found in UNFINISHED.finditer(text(path)))


def test_no_file_has_an_unfinished_work_marker() -> None:
    assert faults(TEXTS, unfinished) == []


def naming_a_place(path: Path) -> Iterator[str]:
    yield from (found.group() for found in MACHINE_PATHS.finditer(text(path)))


def test_no_file_has_a_machine_specific_path() -> None:
    assert faults(TEXTS, naming_a_place) == []


def silencing(path: Path) -> Iterator[str]:
    if not re.search(r"noqa|type:\s*ignore", text(path)):
        return
    for token in tokenize.generate_tokens(io.StringIO(text(path)).readline):
        if token.type == tokenize.COMMENT and re.search(r"#\s*(noqa|type:\s*ignore)\s*(#|$)", token.string):
            yield f"line {token.start[0]}: says neither which rule nor why"


def test_a_linter_is_silenced_by_name_and_with_a_reason() -> None:
    assert faults(SHIPPED, silencing) == []


@pytest.mark.parametrize(
    ("rule", "source"),
    [
        (sprawling, "def f():\n" + "    pass\n" * FUNCTION_LINES_MAX),
        (wrongly_imported, "from . import x"),
        (wrongly_imported, "import txn.keys"),
        (importing_from_a_test, "from tests.sdk.test_client import spend"),
        (importing_from_a_test, "from tests.sdk import conftest"),
        (importing_from_a_test, "def f():\n    import tests.conftest"),
        (running_text, "import pickle"),
        (running_text, "eval_('1')".replace("_", "")),
        (running_text, "run('ls', shell=True)"),
        (sleeping, "time.sleep(1)"),
        (unable_to_fail, "def test_x():\n    run()"),
        (too_wide, f"{'word ' * 24}\n| {'cell ' * 24} |\n{'word ' * 24}x"),
        (unfinished, "# TO_DO: more".replace("_", "")),
        (naming_a_place, "open('/ro_ot/x')".replace("_", "")),
        (silencing, "x = 1  # no_qa".replace("_", "")),
    ],
)
def test_each_rule_detects_a_violation(tmp_path: Path, rule: Callable[[Path], Iterator[str]], source: str) -> None:
    path = tmp_path / "test_x.py"
    path.write_text(source, encoding="utf-8")
    assert len(list(rule(path))) == 1


def test_no_client_module_shadows_a_package() -> None:
    # sdk/txn.py would silently replace tallymq.txn.
    inside = {path.stem if path.suffix == ".py" else path.name for path in (ROOT / "sdk").iterdir()}
    assert not inside & set(PACKAGES)


def test_no_install_command_asks_an_index_for_tallymq() -> None:
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md"), *(ROOT / "examples").glob("*/README.md")]
    by_name = re.compile(r"pip install \W?tallymq(?!\S* @)|tallymq\[[\w,{}-]+\](?! @)")
    assert [path for path in (*pages, *files(*PACKAGES)) if by_name.search(path.read_text(encoding="utf-8"))] == []


def test_every_folder_of_code_is_a_package() -> None:
    holding = {path.parent for path in files(*PACKAGES)}
    assert all((folder / "__init__.py").exists() for folder in holding), "a folder with code and no __init__.py"


def test_the_tests_listed_for_promises_exist() -> None:
    promised = {test.partition("[")[0] for tests in PROMISES.values() for test in tests}
    there = {function.name for path in files("tests") for function in functions(tree(path))}
    assert promised
    assert promised <= there, f"no such test: {sorted(promised - there)}"
