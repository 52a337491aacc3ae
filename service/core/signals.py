"""Events that a component announces without knowing who listens."""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, ParamSpec

_Arguments = ParamSpec("_Arguments")


class Signal(Generic[_Arguments]):
    """Calling it calls its subscribers, in the order of subscription. An exception skips the remaining ones."""

    def __init__(self) -> None:
        self.subscribers: list[Callable[_Arguments, object]] = []

    def subscribe(self, *subscribers: Callable[_Arguments, object]) -> None:
        """Add subscribers, for the life of the signal."""
        self.subscribers += subscribers

    def __call__(self, *positional: _Arguments.args, **named: _Arguments.kwargs) -> None:
        """Announce the event."""
        for subscriber in self.subscribers:
            subscriber(*positional, **named)
