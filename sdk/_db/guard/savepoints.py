"""Follows the savepoints of a database transaction, so that rolling one back withdraws the messages published in it.

Messages wait in a list until COMMIT. A savepoint is a position in that list, and a rollback cuts the list there.
Tracking may begin as late as the first message. A savepoint that was not seen is then older than every message, so its
position is 0.
"""

from collections.abc import Callable
from typing import Any, Self

from tallymq._db.guard.control import Kind, Part


class Savepoints:
    """The open savepoints of one transaction.

    `count()` returns the number of waiting messages, and `withdraw(n)` drops all but the first n.
    """

    def __init__(self, count: Callable[[], int], withdraw: Callable[[int], None]) -> None:
        self.count = count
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
        self._blocks[block] = self.count()

    def ended(self, block: object, *, is_rolled_back: bool) -> None:
        """Record the end of a library's savepoint block."""
        position = self._blocks.pop(block, 0)
        if is_rolled_back:
            self._withdraw(position)

    def executed(self, parts: list[Part]) -> None:
        """Record statements that the database has run."""
        for kind, name, _text in parts:
            if kind is Kind.SAVEPOINT:
                self._named.append((name, self.count()))
            elif kind in {Kind.RELEASE, Kind.ROLLBACK_TO}:
                while self._named and self._named[-1][0] != name:
                    self._named.pop()
                if kind is Kind.RELEASE:
                    del self._named[-1:]
                else:
                    self._withdraw(self._named[-1][1] if self._named else 0)

    def failed(self, parts: list[Part]) -> None:
        """Record a text of SQL that failed. If `SAVEPOINT a; INSERT ...` fails, the savepoint has still been set."""
        self.executed([each for each in parts[:-1] if each.kind is Kind.SAVEPOINT])

    def reset(self) -> None:
        """Forget the positions, because the list of messages has been emptied."""
        self._named.clear()
        self._blocks.clear()
