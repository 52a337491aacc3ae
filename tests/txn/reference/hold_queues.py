"""The reference model of hold queues: it compares every message with every other."""

from dataclasses import dataclass, field

MessageId = tuple[int, int, int]
Place = tuple[int, int, int]
"""Raft index, batch and record: the order in which messages were stored."""


@dataclass
class HoldQueues:
    """Tracks, by place, the messages that are in doubt, decided but held, or released by the current entry."""

    in_doubt: dict[Place, tuple[int, int]] = field(default_factory=dict)
    held: dict[Place, tuple[int, int, MessageId]] = field(default_factory=dict)
    freed: dict[Place, tuple[int, MessageId]] = field(default_factory=dict)

    def stand(self, place: Place, queue: int, key_hash: int) -> None:
        self.in_doubt[place] = (queue, key_hash)

    def decided(self, place: Place, queue: int, key_hash: int, one: MessageId | None) -> None:
        """Stop a message from blocking others. If it is committed and due, `one` is its ID and it proceeds."""
        self.in_doubt.pop(place, None)
        if one is not None:
            self.held[place] = (queue, key_hash, one)
        self._free()

    def has_hold_queue(self, queue: int, key_hash: int) -> bool:
        return any(of[:2] == (queue, key_hash) for of in [*self.in_doubt.values(), *self.held.values()])

    def _free(self) -> None:
        for place, (queue, key_hash, one) in list(self.held.items()):
            before = [other for other, of in self.in_doubt.items() if other < place and of == (queue, key_hash)]
            if not before:
                del self.held[place]
                self.freed[place] = (queue, one)

    def take_freed(self) -> list[tuple[int, list[MessageId]]]:
        """Return the queue and messages of each batch that is released now, in storage order."""
        batches: dict[tuple[int, int], tuple[int, list[MessageId]]] = {}
        for place in sorted(self.freed):
            queue, one = self.freed[place]
            batches.setdefault(place[:2], (queue, []))[1].append(one)
        self.freed = {}
        return list(batches.values())

    def held_on(self, queue: int) -> list[MessageId]:
        return [of[2] for of in self.held.values() if of[0] == queue]
