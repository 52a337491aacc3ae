"""The client is portable: it uses no POSIX-only features."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

SDK = Path(__file__).resolve().parents[3] / "sdk"
FILES = sorted(SDK.rglob("*.py"))
MODULES = {"crypt", "fcntl", "grp", "nis", "posix", "pty", "pwd", "resource", "spwd", "syslog", "termios", "tty"}
"""Standard library modules that are documented as Unix-only."""
NAMES = {
    *("os.fork", "os.forkpty", "os.register_at_fork", "os.getuid", "os.geteuid", "os.getgid", "os.setsid", "os.killpg"),
    *("os.wait", "os.chown", "os.fchmod", "os.fchown", "os.mkfifo", "os.uname", "os.sysconf", "os.pread", "os.pwrite"),
    *("os.O_NOFOLLOW", "os.O_DIRECTORY", "os.O_CLOEXEC", "os.O_NONBLOCK", "os.O_SYNC"),
    *("signal.SIGKILL", "signal.SIGHUP", "signal.SIGQUIT", "signal.SIGUSR1", "signal.SIGUSR2", "signal.SIGALRM"),
    *("signal.SIGPIPE", "signal.alarm", "signal.setitimer", "signal.pthread_sigmask", "signal.pthread_kill"),
    *("socket.AF_UNIX", "socket.SO_REUSEPORT", "asyncio.open_unix_connection", "select.poll"),
}
LOOP_NAMES = {"add_signal_handler", "remove_signal_handler", "create_unix_connection", "add_child_handler"}
"""Event loop methods that raise a RuntimeError on other platforms."""


def posix_uses(tree: ast.Module) -> Iterator[str]:
    """Yield uses of POSIX-only features, unless the surrounding code checks for them or handles their absence."""

    def look(node: ast.AST, cared_for: bool) -> Iterator[str]:
        if isinstance(node, ast.If):
            cared_for = cared_for or "hasattr(" in ast.unparse(node.test)
        elif isinstance(node, ast.With):
            head = ", ".join(ast.unparse(item) for item in node.items)
            cared_for = cared_for or "suppress(RuntimeError" in head
        elif isinstance(node, ast.Import | ast.ImportFrom):
            names = [alias.name for alias in node.names] if isinstance(node, ast.Import) else [node.module or ""]
            yield from (name for name in names if name.partition(".")[0] in MODULES)
        elif isinstance(node, ast.Attribute) and not cared_for:
            name = ast.unparse(node)
            if name in NAMES or node.attr in LOOP_NAMES:
                yield name
        for child in ast.iter_child_nodes(node):
            yield from look(child, cared_for)

    yield from look(tree, False)


@pytest.mark.long
def test_the_client_uses_no_posix_only_feature() -> None:
    assert len(FILES) > 50
    found = {path.name: list(posix_uses(ast.parse(path.read_text(encoding="utf-8")))) for path in FILES}
    assert {name: uses for name, uses in found.items() if uses} == {}


@pytest.mark.parametrize(
    ("source", "found"),
    [
        ("import fcntl", ["fcntl"]),
        ("from resource import getrusage", ["resource"]),
        ("import os\nos.register_at_fork()", ["os.register_at_fork"]),
        ("import os\nif hasattr(os, 'register_at_fork'):\n    os.register_at_fork()", []),
        ("loop.add_signal_handler(1, print)", ["loop.add_signal_handler"]),
        ("with suppress(RuntimeError, ValueError):\n    loop.add_signal_handler(1, print)", []),
        ("with suppress(ValueError):\n    loop.add_signal_handler(1, print)", ["loop.add_signal_handler"]),
    ],
)
def test_posix_only_features_are_detected(source: str, found: list[str]) -> None:
    assert list(posix_uses(ast.parse(source))) == found
