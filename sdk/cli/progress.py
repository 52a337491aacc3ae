"""Progress on stderr: a bar on a terminal, and for some commands a few lines in a log."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator
from contextlib import closing, contextmanager
from typing import TypeVar

from tallymq.cli.printer import Printer

BAR_WIDTH = 30
REDRAW_S = 0.1
FIRST_LINE_S = 2.0
NEXT_LINE_S = 10.0
"""In a log, quick work leaves no line, and slow work six a minute."""

_Item = TypeVar("_Item")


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


@contextmanager
def tracking(printer: Printer, title: str, items: Collection[_Item]) -> Iterator[Iterator[_Item]]:
    """Give an iterator over the items that shows how many are done, also if stderr is not a terminal."""

    def tracked(bar: ProgressBar) -> Iterator[_Item]:
        line_due_s = time.monotonic() + FIRST_LINE_S
        for done, item in enumerate(items):
            if printer.err.isatty():
                bar.advance(done, len(items), f"  {title}")
            elif time.monotonic() >= line_due_s:
                line_due_s = time.monotonic() + NEXT_LINE_S
                printer.say(f"{title}: {done:,} of {len(items):,} done.")
            yield item

    with closing(ProgressBar(printer)) as bar:
        yield tracked(bar)
