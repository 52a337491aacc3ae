"""Tracks the topics and groups that a controller has yet to look at, so that one change costs no scan of all."""

from collections.abc import Iterator

from tallymq.service.core.host import Shard
from tallymq.service.core.queries.replica_queries import PAGE, group_pages, topic_pages
from tallymq.txn.model.answers import GroupRecord, TopicInfo
from tallymq.txn.model.types import MetadataChanged
from tallymq.txn.queries import lookup

NAMES_MAX = 10_000
"""A list of more names than this becomes `ALL_METADATA`."""


class Worklist:
    """The sum of the changes that were added since the last `take`."""

    def __init__(self) -> None:
        self._topics: set[str] = set()
        self._groups: set[str] = set()
        self._everything = False

    def add(self, changed: MetadataChanged) -> None:
        """Add a change, or put back what was taken."""
        if not self._everything:
            self._topics.update(changed.topics)
            self._groups.update(changed.groups)
            self._everything = changed.everything or len(self._topics) + len(self._groups) > NAMES_MAX

    def take(self) -> MetadataChanged:
        """Empty the list and return what it had."""
        taken = MetadataChanged(tuple(sorted(self._topics)), tuple(sorted(self._groups)), self._everything)
        self._topics, self._groups, self._everything = set(), set(), False
        return taken


def changed_topics(metadata: Shard, changed: MetadataChanged) -> Iterator[tuple[int, list[TopicInfo]]]:
    """Like `topic_pages`, for the changed topics that still exist."""
    if changed.everything:
        yield from topic_pages(metadata)
        return
    for first in range(0, len(changed.topics), PAGE):
        index, names = metadata.applied_index, changed.topics[first : first + PAGE]
        yield index, [topic for name in names if (topic := lookup.topic(metadata.view, name))]


def changed_groups(metadata: Shard, changed: MetadataChanged) -> Iterator[list[GroupRecord]]:
    """Like `group_pages`, for the changed groups."""
    if changed.everything:
        yield from group_pages(metadata)
        return
    for first in range(0, len(changed.groups), PAGE):
        names = changed.groups[first : first + PAGE]
        yield [record for name in names if (record := lookup.group_record(metadata.view, name))]
