"""The client reports only through the logger "tallymq" and its children."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.nodes import Cluster
from tests.support.sdk.banks import Bank
from tests.support.tables import for_each

PACKAGE = Path(__file__).resolve().parents[3] / "sdk"
# All modules except programs, which have their own output.
MODULES = sorted(
    path
    for path in PACKAGE.rglob("*.py")
    if "cli" not in path.relative_to(PACKAGE).parts and path.name != "__main__.py"
)
LOGGED = Path(__file__).parents[1] / "logged_program.py"


def calls_of(path: Path) -> list[ast.Call]:
    """Every call in a file."""
    return [node for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))) if isinstance(node, ast.Call)]


def logger_of(path: Path) -> str:
    """The name of the one logger that a module may use."""
    # `tallymq relay` and `sink` show the INFO lines of their own packages.
    if path.parent.name in {"_relay", "_sink"}:
        return f"tallymq.{path.parent.name.removeprefix('_')}"
    # An application can route the errors of dead letters to its tracker, or silence them, apart from the others.
    return "tallymq.dead_letters" if path.name == "dead_letter_log.py" else "tallymq"


def test_there_are_modules_to_look_at() -> None:
    assert {"client.py", "engine.py", "background_sql.py"} <= {path.name for path in MODULES}


@pytest.mark.long
@for_each(MODULES)
def test_no_module_has_another_logger_or_prints(path: Path) -> None:
    logger = logger_of(path)
    for call in calls_of(path):
        name = ast.unparse(call.func)
        text = f"line {call.lineno}: {name}"
        assert not name.endswith("getLogger") or ast.unparse(call) == f"logging.getLogger('{logger}')", text
        # The root logger's functions, handlers and levels belong to the application.
        assert not name.startswith("logging.") or name == "logging.getLogger", text
        assert name.rpartition(".")[2] not in {"print", "addHandler", "setLevel", "basicConfig", "warn"}, text
        assert not name.startswith(("sys.stdout", "sys.stderr", "warnings.")), text


@pytest.mark.long
def test_all_client_logging_goes_through_one_logger(cluster: Cluster, topic: str, bank: Bank) -> None:
    command = [sys.executable, "-P", str(LOGGED), cluster.url, topic, str(bank("lilei"))]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert (ran.returncode, ran.stderr) == (0, "")
    before, *loggers, after = ran.stdout.splitlines()
    assert (before, after) == ("handlers of the root: 1", "handlers of the root: 1")
    assert set(loggers) == {"tallymq"}
