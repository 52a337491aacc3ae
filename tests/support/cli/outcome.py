"""The result of a `tallymq` command that ran in this process, and a terminal for it."""

import io
import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any


class Terminal(io.StringIO):
    """A stream that claims to be a terminal, for input or output."""

    def isatty(self) -> bool:
        return True


@dataclass
class Outcome:
    """The result of a command line."""

    code: int
    out: str
    err: str

    @property
    def data(self) -> Any:
        return json.loads(self.out)

    @property
    def error(self) -> Any:
        """Return the machine-readable error: the last line of stderr that holds one."""
        found = [json.loads(line) for line in self.err.splitlines() if line.startswith('{"error"')]
        return found[-1]["error"]


Tallymq = Callable[..., Outcome]
