"""Chooses the queues of messages that have no key."""

import secrets
from collections.abc import Sequence

from tallymq._transport.routes import Routes


class KeylessQueues:
    """Keeps a topic's messages on one queue until a frame leaves, because a frame with few batches is cheaper."""

    def __init__(self, routes: Routes) -> None:
        self._routes = routes
        self.turns: dict[str, int] = {}
        """Each topic's place in the round robin over its queues."""
        self._chosen: dict[str, int] = {}
        """The queue of each topic's next frame, once it has a message."""

    def choose(self, topic: str, shards: Sequence[int]) -> int:
        """Return the queue for a message. `shards` has the shard of each queue."""
        avoided = self._routes.avoided
        # A shard that has lost its leader may let no further frame leave, so the choice would never move on.
        if topic not in self._chosen or (avoided and shards[self._chosen[topic] % len(shards)] in avoided):
            if topic not in self.turns:
                self._forget_deleted()
                self.turns[topic] = secrets.randbelow(len(shards))
            self._chosen[topic] = self._routes.favoured_queue(topic, self.turns[topic] % len(shards), shards)
        return self._chosen[topic] % len(shards)

    def frame_sent(self, topic: str) -> None:
        """Move on to the topic's next queue."""
        if topic in self.turns:
            self.turns[topic] += 1
            self._chosen.pop(topic, None)

    def _forget_deleted(self) -> None:
        if len(self.turns) > 2 * len(self._routes.topics):
            self.turns = {topic: turn for topic, turn in self.turns.items() if topic in self._routes.topics}
            self._chosen.clear()
