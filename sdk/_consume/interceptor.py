"""Lets sagas wrap a consumer's handler, and learn that one of their messages has failed for good.

A handler that raises has its transaction rolled back. The failure is then recorded in a second transaction, in which
the message is handled again as a `Failed`. So a handler needs no savepoint, and the inbox protects both transactions.
"""

from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass, fields
from typing import TYPE_CHECKING, Protocol

from tallymq._base.flows import Flow
from tallymq._base.records import Outgoing
from tallymq._db.steps import Rows, Statement
from tallymq.types import Health, Message

if TYPE_CHECKING:
    from tallymq._db.background_sql import BackgroundSql
    from tallymq._produce.engine import Engine


@dataclass(frozen=True, slots=True)
class Failed(Message):
    """A message whose handler has declined it, or has failed its last attempt."""

    reason: str = ""

    @classmethod
    def of(cls, message: Message, reason: str) -> Failed:
        """Return a copy of a message, with the reason for its failure."""
        return cls(**{each.name: getattr(message, each.name) for each in fields(Message)}, reason=reason)


class Consuming(Protocol):
    """A `Consumer`, or an object that starts and stops a `Consumer`."""

    @property
    def streams(self) -> int:
        """The number of its subscriptions."""

    @property
    def is_settled(self) -> bool:
        """Whether it has asked for all the messages that it has room for."""

    def health(self) -> Health:
        """Return its health. Thread-safe."""

    async def start(self, deadline: float) -> None:
        """Begin to receive, by `deadline` (loop time)."""

    async def close(self, timeout_s: float) -> None:
        """Let handlers finish within `timeout_s`, and stop."""


class Interceptor(Protocol):
    """Wraps the handler of one consumer. It leaves a message alone if `concerns` is False for it."""

    def consumer(
        self, make: Callable[[], Consuming], engine: Engine, background_sql: BackgroundSql | None, /
    ) -> Consuming:
        """Return the object that the client starts and closes. `make` creates a new consumer."""

    def concerns(self, message: Message, /) -> bool:
        """Return whether the interceptor applies to this message."""

    def read_ahead(self, messages: Sequence[Message], /) -> Generator[Statement, Rows, bool]:
        """On MySQL, make the plain reads that `around` needs. Return whether there were any, so a restart is due."""

    def around(
        self, messages: Sequence[Message], database: Sequence[object], handle: Callable[[Sequence[Message]], object], /
    ) -> Flow[None]:
        """Run in place of a handler call that has such a message. `handle` calls the handler and returns its result."""

    def records_failure(self, message: Message, /) -> bool:
        """Return whether the message is to be handled again as a `Failed`."""

    def report(self, message: Message, reason: str, /) -> Outgoing | None:
        """Return the message to publish about a failure that could not be recorded in the database, or None."""
