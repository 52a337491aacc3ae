"""What happens on a node, for its parts to subscribe to."""

from collections.abc import Sequence

from tallymq.service.core.host import Shard
from tallymq.service.core.signals import Signal
from tallymq.txn.model.types import Effect, MetadataChanged


class Events:
    """The Raft host's `HostListener`. What happens before a part subscribes, that part reads from the state."""

    def __init__(self) -> None:
        self.applied = Signal[[int, Sequence[Effect]]]()
        self.leadership = Signal[[int, bool]]()
        self.leader_changed = Signal[[int]]()
        self.membership_changed = Signal[[int]]()
        self.peer_connected = Signal[[str]]()
        self.peer_disconnected = Signal[[str]]()
        self.peer_message = Signal[[str, bytes | memoryview]]()
        self.stopped = Signal[[str]]()
        # The wiring derives these from the entries of the metadata shard.
        self.shard_added = Signal[[Shard]]()
        self.layout_changed = Signal[[]]()
        self.metadata_changed = Signal[[MetadataChanged]]()

    def effects(self, shard: int, effects: Sequence[Effect]) -> None:
        """Announce `applied`. This runs for every entry, so it avoids the signal's packing of arguments."""
        for subscriber in self.applied.subscribers:
            subscriber(shard, effects)
