"""The progress of an erasure, as `node.eraser` reports it to the service."""

from collections.abc import Mapping
from dataclasses import dataclass

TOPICS_MAX = 100


@dataclass(frozen=True)
class ErasureStatus:
    """One node's progress.

    Attributes:
        remaining_bytes: The size of the segments that have yet to be rewritten and deleted.
        waits_for: What holds the erasure up, or "".
        unerased_messages: Deleted messages that remain because their batches have live ones.
        unerased_topics: All their topics, or none: a partial list would imply that the other topics are erased.
    """

    done: bool = False
    remaining_bytes: int = 0
    waits_for: str = ""
    unerased_messages: int = 0
    unerased_topics: tuple[str, ...] = ()

    @classmethod
    def finished(cls, unerased: Mapping[str, int]) -> ErasureStatus:
        """Return the final status, given the deleted messages that remain in each topic. An unknown topic is ""."""
        topics = () if "" in unerased or len(unerased) > TOPICS_MAX else tuple(sorted(unerased))
        return cls(done=True, unerased_messages=sum(unerased.values()), unerased_topics=topics)
