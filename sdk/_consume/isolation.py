"""Runs suspect messages alone, so that a crash uses an attempt only of the message that caused it.

A message is a suspect if its lease expired: it, or any message held with it, may have killed its consumer. A suspect
does not overlap with another handler call of its consumer, nor with a suspect of another consumer of the client.

The other consumers' ordinary messages go on meanwhile. If one of those kills the process for the first time just then,
the suspect loses that attempt.
"""

import asyncio


class Slot:
    """A handler call's place in the order of arrival."""

    def __init__(self, consumer: object, conflicts: list[Slot], registry: set[Slot]) -> None:
        self.consumer = consumer
        self._conflicts = conflicts
        self._registry = registry
        self._left = asyncio.Event()
        registry.add(self)

    async def wait(self) -> None:
        """Wait until every earlier call that must not overlap with this call has closed its slot."""
        while self._conflicts:
            await self._conflicts[-1]._left.wait()
            self._conflicts.pop()

    def close(self) -> None:
        """Let later calls begin. Idempotent."""
        self._registry.discard(self)
        self._left.set()


class Isolation:
    """Decides which handler calls may overlap. The consumers of one client share it."""

    def __init__(self) -> None:
        self._ordinary: set[Slot] = set()
        self._suspects: set[Slot] = set()

    def enter(self, consumer: object, *, suspect: bool) -> Slot:
        """Queue a handler call. The caller waits for the slot, and must close it."""
        if suspect:
            own = [slot for slot in self._ordinary if slot.consumer is consumer]
            return Slot(consumer, [*own, *self._suspects], self._suspects)
        return Slot(consumer, [slot for slot in self._suspects if slot.consumer is consumer], self._ordinary)

    def blocks(self, consumer: object) -> bool:
        """Return whether a new call of this consumer would have to wait."""
        return any(slot.consumer is consumer for slot in self._suspects)
