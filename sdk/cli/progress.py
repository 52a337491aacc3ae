"""Progress on stderr: a bar on a terminal, and for some commands a few lines in a log."""

import time
from collections.abc import Collection, Iterator
from contextlib import closing, contextmanager

from tallymq.cli.printer import Printer

BAR_WIDTH = 30
REDRAW_S = 0.1
FIRST_LINE_S = 2.0
NEXT_LINE_S = 10.0
"""In a log, quick work leaves no line, and slow work six a minute."""


class ProgressBar:
    """Redraws one line on a terminal. Elsewhere, only work with a `title` leaves lines."""

    def __init__(self, printer: Printer, title: str = "") -> None:
        self._printer = printer
        self._title = title
        self._is_terminal = printer.err.isatty()
        self._done = 0
        self._drawn_s = 0.0
        self._line_due_s = time.monotonic() + FIRST_LINE_S

    def add(self, count: int) -> None:
        """Show that `count` more are done, of an unknown total."""
        self.advance(self._done + count)

    def advance(self, done: int, total: int | None = None, more: str = "") -> None:
        """Show how much is done. Without a `total`, there is only the count."""
        self._done = done
        now_s = time.monotonic()
        count = f"{done:,}" if total is None else f"{done:,} of {total:,}"
        if not self._is_terminal:
            if self._title and now_s >= self._line_due_s:
                self._line_due_s = now_s + NEXT_LINE_S
                self._printer.say(f"{self._title}: {count} done.")
        elif now_s >= self._drawn_s + REDRAW_S:
            self._drawn_s = now_s
            bar = "" if total is None else f"[{'#' * (BAR_WIDTH * min(done, total) // max(total, 1)):<{BAR_WIDTH}}] "
            line = f"{bar}{count}{more}  {self._title}".rstrip()
            print(f"\r{line}", end="", file=self._printer.err, flush=True)

    def close(self) -> None:
        """Erase the bar."""
        if self._drawn_s:
            self._drawn_s = 0.0
            print("\r\x1b[K", end="", file=self._printer.err, flush=True)


@contextmanager
def tracking[Item](printer: Printer, title: str, items: Collection[Item]) -> Iterator[Iterator[Item]]:
    """Give an iterator over the items that shows how many are done."""

    def tracked(bar: ProgressBar) -> Iterator[Item]:
        for done, item in enumerate(items):
            bar.advance(done, len(items))
            yield item

    with closing(ProgressBar(printer, title)) as bar:
        yield tracked(bar)
