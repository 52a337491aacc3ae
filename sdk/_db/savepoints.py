"""Follows the savepoints of a database transaction, so that rolling one back withdraws the messages published in it.

Messages wait in a list until COMMIT. A savepoint is a position in that list, and a rollback cuts the list there.
Following may begin as late as the first message: an unknown savepoint is older than that, so its position is 0.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Any, Self

Stop = Callable[[], object]
"""Ends an adapter's reports to a `Savepoints`."""

_STATEMENT = re.compile(
    r"""(?:\s|/\*.*?\*/|--[^\n]*\n)*+
    (?: (?P<set>SAVEPOINT)
      | (?P<release>RELEASE)(?:\s+SAVEPOINT\b)?
      | ROLLBACK(?:\s+(?:WORK|TRANSACTION))?\s+TO(?:\s+SAVEPOINT\b)?
    )\b\s*(?:["'`\[](?P<quoted>[^"'`\]]+).|(?P<name>[\w$]+))\s*;?""",
    re.IGNORECASE | re.VERBOSE | re.DOTALL,
)
_OTHER_STATEMENT = re.compile(
    r"""(?: [^;'"`$/-]++
      | (?<=\bE)'(?:[^'\\]|\\.|'')*+' | '[^'\\]*+' | "[^"\\]*+" | `[^`]*+` | (\$(?:[^\W\d]\w*)?\$).*?\1
      | /\*.*?\*/ | --[^\n]*+ | [$/-]
    )*+;""",
    re.IGNORECASE | re.VERBOSE | re.DOTALL,
)
"""Does not match past a backslash in a plain string, whose meaning depends on the database and its settings."""


class Savepoints:
    """The open savepoints of one transaction, as an adapter reports them.

    `count()` returns the number of waiting messages, and `withdraw(n)` drops all but the first n.
    """

    def __init__(self, count: Callable[[], int], withdraw: Callable[[int], None]) -> None:
        self._count = count
        self._withdraw = withdraw
        self._named: list[tuple[str, int]] = []
        """Savepoints seen as statements, outermost first. A name may repeat, and then means the innermost."""
        self._blocks: dict[object, int] = {}
        """Savepoints seen as a library's objects."""

    @classmethod
    def over(cls, messages: list[Any]) -> Self:
        """Return savepoints that withdraw from this list."""
        return cls(messages.__len__, lambda kept: messages.__delitem__(slice(kept, None)))

    def began(self, block: object) -> None:
        """Record that a library's savepoint block has begun."""
        self._blocks[block] = self._count()

    def ended(self, block: object, *, is_rolled_back: bool) -> None:
        """Record the end of a library's savepoint block."""
        position = self._blocks.pop(block, 0)
        if is_rolled_back:
            self._withdraw(position)

    def executed(self, sql: object) -> None:
        """Record statements that succeeded. Only SAVEPOINT, RELEASE and ROLLBACK TO have an effect."""
        for found in _savepoint_statements(sql) if isinstance(sql, str) else ():
            name = (found["quoted"] or found["name"]).lower()
            if found["set"]:
                self._named.append((name, self._count()))
                continue
            while self._named and self._named[-1][0] != name:
                self._named.pop()
            if found["release"]:
                del self._named[-1:]
            else:
                self._withdraw(self._named[-1][1] if self._named else 0)

    def reset(self) -> None:
        """Forget the positions, because the list of messages has been emptied."""
        self._named.clear()
        self._blocks.clear()


def _savepoint_statements(sql: str) -> Iterator[re.Match[str]]:
    at = 0
    while True:
        if found := _STATEMENT.match(sql, at):
            yield found
        elif sql.find(";", at) < 0 or not (found := _OTHER_STATEMENT.match(sql, at)):
            return
        at = found.end()
