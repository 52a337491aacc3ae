"""Events that a component announces without knowing who listens."""

from collections.abc import Callable


class Signal[**Arguments]:
    """Calling it calls its subscribers, in the order of subscription. An exception skips the remaining ones."""

    def __init__(self) -> None:
        self.subscribers: list[Callable[Arguments, object]] = []

    def subscribe(self, *subscribers: Callable[Arguments, object]) -> None:
        """Add subscribers, for the life of the signal."""
        self.subscribers += subscribers

    def __call__(self, *positional: Arguments.args, **named: Arguments.kwargs) -> None:
        """Announce the event."""
        for subscriber in self.subscribers:
            subscriber(*positional, **named)
