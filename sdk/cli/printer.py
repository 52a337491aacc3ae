"""Prints tables for people and JSON for programs. Data goes to stdout, everything else to stderr."""

import json
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, fields, is_dataclass
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, TextIO

from tallymq._base.formats import plain_text, time_text
from tallymq.cli.failure import Failure
from tallymq.proto.json_numbers import with_string_forms

if TYPE_CHECKING:
    from rich.console import Console

ROWS_WITH_LINES_MAX = 1_000
"""Rich takes milliseconds per row: 10,000 topics took 26 s, against under a second for plain columns."""

Item = Mapping[str, object]
"""One thing to print, in the stable shape of `-o json`: snake_case names, values that JSON knows."""


def item_of(result: Any, **changes: object) -> dict[str, Any]:  # noqa: ANN401 - a dataclass
    """Return a result of `tally.admin` as an item: times as text, and durations in milliseconds under NAME_ms."""
    return {
        each.name + ("_ms" if "timedelta" in str(each.type) else ""): _plain(getattr(result, each.name))
        for each in fields(result)
    } | changes


def renamed(item: Item, **names: str) -> dict[str, Any]:
    """Return an item with the keys that `-o json` documents."""
    return {names.get(key, key): value for key, value in item.items()}


def _plain(value: object) -> object:
    if isinstance(value, tuple):
        return [*map(_plain, value)]
    if isinstance(value, datetime):
        return time_text(round(value.timestamp() * 1_000))
    if isinstance(value, timedelta):
        return value // timedelta(milliseconds=1)
    return item_of(value) if is_dataclass(value) else value


def show(value: object) -> str:
    """Return a value as a table shows it."""
    if value is None or value == "":
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, list | tuple):
        return ", ".join(show(part) for part in value) or "-"
    return plain_text(str(value))


@dataclass(frozen=True)
class Column:
    """A column of a table, or a line of a description: which part of an item, and how it is shown."""

    title: str
    key: str
    show: Callable[..., str] = show
    right: bool = False
    more_keys: tuple[str, ...] = ()
    """Further parts of the item that `show` takes."""

    def text(self, item: Item) -> str:
        """Return what this column shows of an item."""
        return self.show(item.get(self.key), *map(item.get, self.more_keys))


class Printer:
    """Prints what commands return. `output` is "table" or "json"."""

    def __init__(self, output: str, out: TextIO | None = None, err: TextIO | None = None) -> None:
        self.output = output
        self.out = out or sys.stdout
        self.err = err or sys.stderr

    @property
    def for_programs(self) -> bool:
        """Whether the output is JSON."""
        return self.output == "json"

    def list(self, items: Sequence[Item], columns: Sequence[Column], empty_text: str) -> None:
        """Print a list as a JSON array or a table. `empty_text` is the message for an empty table."""
        if self.for_programs:
            self._json(list(items))
        elif items:
            self.table(items, columns)
        elif empty_text:
            self.say(empty_text)

    def one(self, item: Item, columns: Sequence[Column]) -> None:
        """Print one thing: as a JSON object, or a line for each column."""
        if self.for_programs:
            self._json(item)
        else:
            self.lines(item, columns)

    def entry(self, item: Item, text: str) -> None:
        """Print and flush one entry of a stream: a JSON object on its own line, or the text."""
        self._write(self.entry_line(item, text))
        self.out.flush()

    def entry_line(self, item: Item, text: str) -> str:
        """Return the line that `entry` prints."""
        return json.dumps(with_string_forms(item), ensure_ascii=self._ascii) if self.for_programs else text

    def lines(self, item: Item, columns: Sequence[Column]) -> None:
        """Print one thing for people, a line for each column."""
        width = max(len(column.title) for column in columns) + 1
        for column in columns:
            self._write(f"{column.title + ':':<{width}} {column.text(item)}")

    def table(self, items: Sequence[Item], columns: Sequence[Column]) -> None:
        """Print a table for people: with lines on a terminal, unless it is very long, else plain columns, never cut."""
        # Imported here: rich is a fifth of the start-up time, and only tables need it.
        from rich.cells import cell_len
        from rich.console import Console

        rows = [[column.text(item) for column in columns] for item in items]
        widths = [
            max(cell_len(cell) for cell in cells) for cells in zip((c.title for c in columns), *rows, strict=True)
        ]
        console = Console(file=self.out, highlight=False)
        # A narrow terminal then wraps whole lines; folded cells could not be copied.
        fits = sum(widths) + 3 * len(widths) <= console.width
        if self.out.isatty() and fits and len(rows) <= ROWS_WITH_LINES_MAX:
            self._rich_table(console, rows, columns)
        else:
            self._plain_table(rows, columns, widths)

    def section(self, items: Sequence[Item], columns: Sequence[Column], empty_text: str = "") -> None:
        """Print a further table after a blank line, for people only. Without items, only `empty_text` is said."""
        if not self.for_programs and (items or empty_text):
            self._write("")
            self.list(items, columns, empty_text)

    def heading(self, text: str) -> None:
        """Print a line between tables; for people only."""
        self._write(text)

    def raw(self, content: bytes) -> None:
        """Write bytes as they are."""
        self.out.flush()
        self.out.buffer.write(content)
        self.out.flush()

    def text(self, content: str) -> None:
        """Write text as it is."""
        self.out.write(content)

    def flush(self) -> None:
        """Flush stdout, before waiting for something."""
        self.out.flush()

    def say(self, text: str) -> None:
        """Print a message on stderr."""
        print(text, file=self.err, flush=True)

    def failure(self, failure: Failure) -> None:
        """Print an error on stderr, as text or as one line of JSON."""
        if self.for_programs:
            print(json.dumps({"error": failure_item(failure)}, ensure_ascii=True), file=self.err, flush=True)
            return
        lines = [f"error: {plain_text(failure.message)}"]
        if failure.code or failure.name:
            lines.append(f"  code: {' '.join(part for part in (failure.code, failure.name) if part)}")
        if failure.hint:
            lines.append(f"  hint: {plain_text(failure.hint)}")
        if failure.certainty:
            lines.append(f"  {failure.certainty}")
        self.say("\n".join(lines))

    @property
    def _ascii(self) -> bool:
        return (getattr(self.out, "encoding", None) or "").lower().replace("-", "") != "utf8"

    def _json(self, data: object) -> None:
        self._write(json.dumps(with_string_forms(data), indent=2, ensure_ascii=self._ascii))

    def _write(self, line: str) -> None:
        self.out.write(line + "\n")

    def _rich_table(self, console: Console, rows: Iterable[Sequence[str]], columns: Sequence[Column]) -> None:
        from rich import box
        from rich.table import Table
        from rich.text import Text

        table = Table(box=box.SIMPLE_HEAD, pad_edge=False, show_edge=False)
        for column in columns:
            table.add_column(column.title, justify="right" if column.right else "left", overflow="fold")
        for row in rows:
            table.add_row(*(Text(cell) for cell in row))
        console.print(table)

    def _plain_table(self, rows: Sequence[Sequence[str]], columns: Sequence[Column], widths: Sequence[int]) -> None:
        from rich.cells import cell_len

        titles = [column.title for column in columns]
        for row in [titles, *rows]:
            cells = []
            for cell, width, column in zip(row, widths, columns, strict=True):
                padding = " " * (width - cell_len(cell))
                cells.append(padding + cell if column.right else cell + padding)
            self._write("  ".join(cells).rstrip())


def failure_item(failure: Failure) -> Item:
    """Return a failure in the stable shape of `-o json`."""
    return {
        "message": failure.message,
        "code": failure.code or None,
        "name": failure.name or None,
        "hint": failure.hint or None,
        "definite": failure.definite,
        "retryable": failure.retryable,
        "exit_code": int(failure.exit),
    }
