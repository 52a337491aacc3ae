"""The command line for operators and developers: `tallymq`.

Each noun is a module (`topic.py`, `transaction.py`) that calls the broker through `tally.admin`, which
`admin.py` runs, and prints through `printer.py`. Every error becomes a `Failure`, with an exit code from `exits.py`.
Heavy imports happen only after `main` has installed its Ctrl-C handler.
"""

from __future__ import annotations

from tallymq.cli.interruption import given_back, taken

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import NoReturn

__all__ = ["main"]


def main(arguments: Sequence[str] | None = None) -> NoReturn:
    """Run the program and exit with its code. `arguments` default to the command line."""
    taken()
    try:
        from tallymq.cli.program import main as run

        run(arguments)
    finally:
        given_back()
