"""Loads each feature of a node when it is first used.

A node looks for a feature's keys at startup, and whenever the metadata or its leader changes.
"""

from contextvars import Context
from functools import partial

from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.features import FEATURES
from tallymq.service.features.interface import Feature, Loops, Node
from tallymq.service.server.events import Events
from tallymq.txn.model.keys import end_of


class LoadedFeatures:
    """A component that runs the loops of the features in use. A feature stays loaded until the node stops."""

    def __init__(self, node: Node, events: Events) -> None:
        self.loops: dict[Feature, Loops | None] = {}
        self._node = node
        self._is_running = False
        for feature in FEATURES:
            if feature.add_metrics is not None:
                feature.add_metrics(node.core.metrics, partial(self.loops.get, feature))
        node.broker.dispatcher.missing.subscribe(self.load)
        events.leadership.subscribe(lambda shard, _: self.wake(shard))
        events.metadata_changed.subscribe(lambda _: self.wake(METADATA_SHARD))

    def start(self) -> None:
        """Start the features that are loaded or have stored state."""
        self._is_running = True
        for loops in filter(None, self.loops.values()):
            loops.start()
        self._load_stored()

    def stop(self) -> None:
        """Stop their loops."""
        self._is_running = False
        for loops in filter(None, reversed(self.loops.values())):
            loops.stop()

    def wake(self, shard: int) -> None:
        """React to a change of a shard's leader or, for shard 0, of the metadata."""
        for loops in filter(None, self.loops.values()):
            loops.wake(shard)
        if shard == METADATA_SHARD and self._is_running:
            self._load_stored()

    def load(self, subject: str) -> None:
        """Load the feature that has the operations of this subject, if there is one."""
        for feature in FEATURES:
            if subject in feature.subjects and feature not in self.loops:
                self._build(feature)

    def _load_stored(self) -> None:
        view = self._node.cluster.metadata.view
        for feature in FEATURES:
            if (prefix := feature.key_prefix) and feature not in self.loops and view.range(prefix, end_of(prefix), 1):
                self._build(feature)

    def _build(self, feature: Feature) -> None:
        loops = self.loops[feature] = feature.load("node").build(self._node)
        if loops is not None and self._is_running:
            # Its tasks must not inherit the deadline of the call that happened to load it.
            Context().run(loops.start)
