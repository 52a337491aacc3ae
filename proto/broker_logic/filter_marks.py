"""Keeps a group from taking messages under an older filter, after the cluster has lost an operator's change.

A restore or a recovery loses the latest changes, and a second site lacks those that its mirror has not copied. So the
group's inbox keeps a *filter mark*: the time of the operator's last change in 13 digits, and a checksum of the filter
in 6. A consumer gets the mark from `ClaimGroup`, and states it there and whenever it asks for messages.

The check comes before the lease, because a filter never applies to a message that has been leased.
"""

import math
import re
import zlib
from collections.abc import Iterator

from msgspec import Struct

from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.filter_setters import inherited_filter
from tallymq.proto.broker_logic.filters import Filter
from tallymq.proto.broker_logic.resets import time_text
from tallymq.proto.headers import UNREAD_FILTER_MARK
from tallymq.txn.consumption.group_options import options_of
from tallymq.txn.metadata.mirror import mirrors
from tallymq.txn.model.answers import GroupInfo
from tallymq.txn.model.draft import reading
from tallymq.txn.model.types import View
from tallymq.txn.queries.epoch import epoch_starts

MARK_DIGITS = 19
_TIME_DIGITS = 13
_MARK = re.compile(f"[0-9]{{{MARK_DIGITS}}}|{UNREAD_FILTER_MARK}|")

type Period = tuple[int, float]
"""The times between which a cluster may lack changes, in Unix milliseconds."""


class KnownFilter(Struct, frozen=True):
    """What the cluster knows of the filter that a group's consumers inherit on a topic."""

    inherited: Filter = Filter()
    time_ms: int = 0
    lost_periods: tuple[Period, ...] = ()

    @property
    def mark(self) -> str:
        """Empty if no operator has changed the filter."""
        return f"{self.time_ms:013}{self._checksum}" if self.time_ms else ""

    @property
    def _checksum(self) -> str:
        return f"{zlib.crc32(f'{self.inherited.tags}\0{self.inherited.where}'.encode()) % 10**6:06}"

    @property
    def may_be_outdated(self) -> bool:
        """Whether the cluster may have lost a later change."""
        return any(self.time_ms < end_ms for _, end_ms in self.lost_periods)

    def lacks(self, mark: str) -> bool:
        """Return whether a consumer's mark may stand for a change that the cluster has lost."""
        if mark == UNREAD_FILTER_MARK:
            return self.may_be_outdated
        time_ms = int(mark[:_TIME_DIGITS] or 0)
        if time_ms <= self.time_ms or mark[_TIME_DIGITS:] == self._checksum:
            return False
        # At any other time, the change was made in another cluster, or to a group that has been deleted since.
        return any(start_ms < time_ms < end_ms for start_ms, end_ms in self.lost_periods)

    def problem(self, group: str, topic: str, mark: str) -> str:
        """Return why a consumer with this mark needs an operator, or an empty string."""
        if mark == UNREAD_FILTER_MARK or not self.lacks(mark):
            return ""
        time = time_text(int(mark[:_TIME_DIGITS]))
        return (
            f"The consumers of {topic} in group {group} wait, because the cluster lacks a change of the group's filter "
            f"from {time}, as after a restore or a failover. The group has {self.inherited}. "
            f"Set or confirm its filter: `tallymq group create {group} --topic {topic} --tags TAGS --where CONDITION`."
        )


def known_filter(info: GroupInfo | None, group: str, topic: str, metadata: View | None) -> KnownFilter:
    """Return a group's filter. Without `metadata`, the cluster has lost nothing."""
    time_ms = 0 if info is None else options_of(info, topic).inherited_filter_ms
    periods = () if metadata is None else tuple(_lost_periods(metadata, group, topic))
    return KnownFilter(inherited_filter(info, topic), time_ms, periods)


def _lost_periods(metadata: View, group: str, topic: str) -> Iterator[Period]:
    for start in epoch_starts(metadata):
        # A recovery cuts each shard at another time, and the metadata shard is the first.
        yield start.shard_ends_ms[0] if start.shard_ends_ms else start.end_ms, start.epoch
    if any(group in each.groups and topic in each.topics for each in mirrors(reading(metadata))):
        yield 0, math.inf


def check_mark(mark: str) -> None:
    """Raise Refused unless a consumer may state this."""
    if not _MARK.fullmatch(mark):
        raise Refused(Error.MALFORMED_REQUEST, "filter_mark is not one that ClaimGroup has returned")


def require_known(known: KnownFilter, group: str, topic: str, mark: str) -> None:
    """Raise Refused FILTER_CHANGED if a consumer must get no messages yet."""
    if known.lacks(mark):
        unread = f"The consumer of group {group} must first read from its inbox whether the group had a filter."
        raise Refused(
            Error.FILTER_CHANGED,
            f"group {group} on {topic}",
            message=known.problem(group, topic, mark) or unread,
            hint="Nothing was leased. Retry.",
        )
