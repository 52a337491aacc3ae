"""Tracks the groups that a history creates and deletes, with their numbers and cursor ids."""

import random
from itertools import takewhile

from tallymq.txn.model import keys
from tallymq.txn.model.commands import DeleteGroup, DropDeadLetters, DropGroup, PutGroup
from tallymq.txn.model.outcomes import DeadLettersDropped, Done, GroupDropped
from tallymq.txn.queries import lookup
from tests.support.view import Shard
from tests.txn.reference.model import TOPIC, Model

GROUP_LETTERS = keys.CURSORS + keys.IN_FLIGHT + keys.WAITING + keys.DEAD_LETTERS + keys.KEY_LOCKS
"""The prefixes of a group's keys on a queue. The cursor id follows the prefix."""


class Groups:
    """Maps the cursor ids in keys to their group and queue, including those of deleted groups."""

    def __init__(
        self, topic_id: int, queue_count: int, settings: tuple[int, int, int, int], chooser: random.Random
    ) -> None:
        self.topic_id = topic_id
        self.queue_count = queue_count
        self.settings = settings
        self.chooser = chooser
        self.made = 0
        self.deletions: dict[str, int] = {}
        self.whose: dict[bytes, tuple[str, int]] = {}

    def put(self, shard: Shard, group: str) -> None:
        """Create a group."""
        made = shard.do(PutGroup(group, *self.settings, deletion=self.deletions.get(group, 0)))
        assert isinstance(made, Done)
        self.made += 1
        for queue in range(self.queue_count):
            self.whose[keys.cursor_id_of(self.topic_id, queue, self.made)] = (group, queue)

    def changed(self, shard: Shard) -> set[tuple[str, int]]:
        """Return the (group, queue) pairs whose keys were written or deleted since the last call."""
        seats = {key[1:21] for key in shard.changed if key[0] in GROUP_LETTERS}
        shard.changed.clear()
        return {self.whose[seat] for seat in seats}

    def drop_dead_letters(self, shard: Shard, model: Model) -> None:
        """Sometimes delete a group's oldest dead letters on a queue. They then count as finished."""
        if not model.groups or self.chooser.random() < 0.8:
            return
        (name, queue), group = self.chooser.choice(list(model.groups.items()))
        until_ms = shard.now_ms - self.chooser.choice((0, 0, 5_000, 60_000))
        letters = lookup.dead_letters(shard.view, name, TOPIC, queue, -1, 10_000)
        gone = list(takewhile(lambda letter: letter.time_ms <= until_ms, letters))
        result = shard.do(DropDeadLetters(name, TOPIC, self.topic_id, queue, until_ms, 1_000))
        assert result == DeadLettersDropped(len(gone), len(letters) - len(gone), complete=True)
        for letter in gone:
            group.by_offset[letter.offset].word = "acknowledged"

    def delete(self, shard: Shard, group: str, chooser: random.Random) -> None:
        """Delete a group and remove its state in chunks, until nothing is left."""
        shard.do(DeleteGroup(group))
        deletion, is_gone = shard.index, False
        self.deletions[group] = deletion
        while not is_gone:
            result = shard.do(DropGroup(group, deletion, chooser.choice((1, 2, 5, 100))))
            assert isinstance(result, GroupDropped)
            is_gone = result.complete
        left = {key[1:21] for key, _ in shard.view.items() if key[0] in GROUP_LETTERS}
        assert not {seat for seat in left if self.whose[seat][0] == group}
