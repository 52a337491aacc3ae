"""A progress bar on stderr, if that is a terminal."""

from __future__ import annotations

import time

from tallymq.cli.printer import Printer

BAR_WIDTH = 30
REDRAW_S = 0.1


class ProgressBar:
    """Redraws one line."""

    def __init__(self, printer: Printer) -> None:
        self._err = printer.err
        self._drawn_s = 0.0

    def advance(self, done: int, total: int, more: str = "") -> None:
        """Show how much is done."""
        if self._err.isatty() and time.monotonic() >= self._drawn_s + REDRAW_S:
            self._drawn_s = time.monotonic()
            bar = "#" * (BAR_WIDTH * done // max(total, 1))
            print(f"\r[{bar:<{BAR_WIDTH}}] {done:,} of {total:,}{more}", end="", file=self._err, flush=True)

    def close(self) -> None:
        """Erase the bar."""
        if self._drawn_s:
            self._drawn_s = 0.0
            print("\r\x1b[K", end="", file=self._err, flush=True)
