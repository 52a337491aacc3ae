"""The deadlines of the frames that this server builds. A shard judges them by its own time, which may differ."""

from collections.abc import Iterable

from tallymq.proto.broker_logic.errors import Refused
from tallymq.service.core.forwarding.broker import ForwardingBroker
from tallymq.txn.model.types import Identity

TOPICS_MAX = 4_096


class Deadlines:
    """Remembers by topic how far its shard's time was ahead of this server's when it last rejected a deadline."""

    def __init__(self, forwarding: ForwardingBroker) -> None:
        self._forwarding = forwarding
        self._ahead_ms: dict[str, int] = {}

    def new_identity(self, topic: str) -> Identity:
        """Return an identity for a frame of a topic, with the default deadline."""
        return self._forwarding.new_identity(self._ahead_ms.get(topic, 0))

    def learn(self, topics: Iterable[str], refused: Refused) -> None:
        """Take note of the time in the rejection of a frame of these topics, if it states one."""
        if refused.time_ms:
            if len(self._ahead_ms) >= TOPICS_MAX:
                self._ahead_ms.clear()
            ahead_ms = refused.time_ms - self._forwarding.directory.clock_ms()
            self._ahead_ms |= dict.fromkeys(topics, ahead_ms)
