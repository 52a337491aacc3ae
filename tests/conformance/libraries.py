"""The conformance programs of our four libraries, each on its usual stack."""

from functools import cache
from pathlib import Path

import pytest

from tests.support import java, newest, nodejs, toolchains

PYTHON = [newest.CLIENT_PYTHON, "-P", str(Path(__file__).with_name("python_program.py"))]
LIBRARIES = [
    "Python",
    pytest.param("Go", marks=pytest.mark.needs_go),
    pytest.param("Java", marks=pytest.mark.needs_java),
    pytest.param("Node.js", marks=pytest.mark.needs_npm),
]


@cache
def go_program() -> list[str]:
    """Return the command of Go's program, built with the race detector."""
    program = str(toolchains.ROOT / "build/go-conformance")
    toolchains.go(toolchains.GO_LIBRARY / "integration", "build", "-o", program, "./conformance")
    return ["env", "GORACE=halt_on_error=1", program]


def command_of(library: str, database: str = "postgresql") -> list[str]:
    """Build a program and return its command. `library` is a column of the table in docs/libraries.md."""
    match library:
        case "Python":
            return PYTHON
        case "Go":
            return [*go_program(), "-pgx"] if database == "postgresql" else go_program()
        case "Java":
            return [*java.program("programs.Conformance"), "jdbc"]
        case "Node.js":
            return [*nodejs.program("conformance"), "driver"]
    raise ValueError(f"there is no library for {library}")
