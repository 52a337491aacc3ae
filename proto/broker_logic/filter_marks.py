"""Lets a group's inbox tell the cluster what it has lost of the history of the group's filter.

A restore or a recovery loses the latest changes, and a second site lacks those that its mirror has not copied. So the
inbox keeps a *filter mark*. A consumer gets it from `ClaimGroup`, and states it there and when it asks for messages.

- While the cluster lacks an operator's last change, it leases nothing, since no filter applies to a leased message.
  A consumer that states a filter brings that back itself.
- An earlier filter may have excluded a message that returns and matches now. A queue's skip horizon says so, but
  reaches the inbox only with a delivery, which may not have come before the loss. So the mark has a horizon too.
"""

import math
import re
import zlib
from collections.abc import Iterator
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.filter_setters import inherited_filter
from tallymq.proto.broker_logic.filters import Filter
from tallymq.proto.broker_logic.model import Delivered
from tallymq.proto.broker_logic.resets import time_text
from tallymq.proto.headers import BEFORE_ANY_HORIZON_MS, UNREAD_FILTER_MARK
from tallymq.txn.consumption.group_options import options_of
from tallymq.txn.metadata.mirror import mirrors
from tallymq.txn.model.answers import GroupInfo
from tallymq.txn.model.draft import reading
from tallymq.txn.model.types import View
from tallymq.txn.queries.epoch import epoch_starts

MARK_DIGITS = 24
_MARK = re.compile(f"[0-9a-f]{{{MARK_DIGITS}}}|{UNREAD_FILTER_MARK}|")

type Period = tuple[int, float]
"""The times between which a cluster may lack changes, in Unix milliseconds."""


def _checksum(of: Filter) -> int:
    """Return 19 bits, which are 0 only for no filter."""
    return 0 if of == Filter() else zlib.crc32(f"{of.tags}\0{of.where}".encode()) % (2**19 - 1) + 1


class Mark(NamedTuple):
    """The last change of a filter. As text, a later mark sorts higher."""

    time_ms: int = 0
    checksum: int = 0
    horizon_s: int = 0
    """Until this Unix time, the inbox's consumers may have run under another filter that excluded messages."""
    is_from_code: bool = False
    """Whether the filter is in a consumer's code, and not an operator's."""

    @classmethod
    def parse(cls, text: str) -> Mark:
        """Return the mark that a consumer states, which is empty if it has none or has not read it."""
        if len(text) < MARK_DIGITS:
            return cls()
        checksum, is_from_code = divmod(int(text[11:16], 16), 2)
        return cls(int(text[:11], 16), checksum, int(text[16:], 16), bool(is_from_code))

    def __str__(self) -> str:
        kind = 2 * self.checksum + self.is_from_code
        return f"{self.time_ms:011x}{kind:05x}{self.horizon_s:08x}" if self.time_ms else ""

    def followed_by(self, later: Mark, ended_ms: float) -> Mark:
        """Return a later mark with its horizon. This mark's filter has applied until `ended_ms`."""
        has_other_filter = self.checksum not in {0, later.checksum}
        return later._replace(horizon_s=math.ceil(ended_ms / 1_000) if has_other_filter else self.horizon_s)


class KnownFilter(Struct, frozen=True):
    """What the cluster knows of the filter that a group's consumers inherit on a topic."""

    inherited: Filter = Filter()
    time_ms: int = 0
    restores: tuple[Period, ...] = ()
    """What each restore or recovery has lost."""
    mirrored_until_ms: float = 0

    @property
    def may_be_outdated(self) -> bool:
        """Whether the cluster may have lost a later change."""
        return self.time_ms < max([self.mirrored_until_ms, *(end_ms for _, end_ms in self.restores)])

    def lacks(self, stated: str) -> bool:
        """Return whether a consumer's mark may stand for a change that the cluster has lost."""
        if stated == UNREAD_FILTER_MARK:
            return self.may_be_outdated
        mark = Mark.parse(stated)
        if mark.is_from_code or mark.time_ms <= self.time_ms or mark.checksum == _checksum(self.inherited):
            return False
        # At any other time, the change was made in another cluster, or to a group that has been deleted since.
        return mark.time_ms < self.mirrored_until_ms or bool(self._restore_after(mark.time_ms))

    def _restore_after(self, time_ms: int) -> float:
        """Return the time of the restore that has lost an instant, or 0."""
        return next((end_ms for start_ms, end_ms in self.restores if start_ms < time_ms < end_ms), 0)

    def mark_after(self, stated: str) -> str:
        """Return the mark that follows a consumer's, if an operator has changed the filter since."""
        former = Mark.parse(stated)
        if stated == UNREAD_FILTER_MARK or self.time_ms <= former.time_ms:
            return stated
        # A lost filter has ended with the restore.
        ended_ms = self._restore_after(former.time_ms) or self.time_ms
        return str(former.followed_by(Mark(self.time_ms, _checksum(self.inherited)), ended_ms))

    def mark_with_code(self, stated: str, in_code: Filter | None, now_ms: int) -> str:
        """Like `mark_after`, but also follow a change of the filter that the consumer's code states."""
        former = Mark.parse(self.mark_after(stated))
        checksum = _checksum(self.inherited if in_code is None else in_code)
        if checksum == former.checksum or (in_code is None and not former.is_from_code):
            return str(former)
        later = Mark(max(now_ms, former.time_ms + 1), checksum, is_from_code=in_code is not None)
        return str(former.followed_by(later, now_ms))

    def problem(self, group: str, topic: str, stated: str) -> str:
        """Return why a consumer with this mark needs an operator, or an empty string."""
        if stated == UNREAD_FILTER_MARK or not self.lacks(stated):
            return ""
        time = time_text(Mark.parse(stated).time_ms)
        return (
            f"The consumers of {topic} in group {group} wait, because the cluster lacks a change of the group's filter "
            f"from {time}, as after a restore or a failover. The group has {self.inherited}. "
            f"Set or confirm its filter: `tallymq group create {group} --topic {topic} --tags TAGS --where CONDITION`."
        )


def known_filter(info: GroupInfo | None, group: str, topic: str, metadata: View | None) -> KnownFilter:
    """Return a group's filter. Without `metadata`, the cluster has lost nothing."""
    known = KnownFilter(inherited_filter(info, topic))
    if info is not None:
        options = options_of(info, topic)
        # Leaving a topic removes the filter.
        time_ms = max(options.inherited_filter_ms, options.left_ms)
        known = replace(known, time_ms=time_ms, mirrored_until_ms=options_of(info).mirrored_until_ms)
    if metadata is None:
        return known
    if any(group in each.groups and topic in each.topics for each in mirrors(reading(metadata))):
        known = replace(known, mirrored_until_ms=math.inf)
    return replace(known, restores=tuple(_restores(metadata)))


def _restores(metadata: View) -> Iterator[Period]:
    for start in epoch_starts(metadata):
        # A recovery cuts each shard at another time, and the metadata shard is the first.
        yield start.shard_ends_ms[0] if start.shard_ends_ms else start.end_ms, start.epoch


def check_mark(stated: str) -> None:
    """Raise Refused unless a consumer may state this."""
    if not _MARK.fullmatch(stated):
        raise Refused(Error.MALFORMED_REQUEST, "filter_mark is not one that ClaimGroup has returned")


def require_known(known: KnownFilter, group: str, topic: str, stated: str) -> None:
    """Raise Refused FILTER_CHANGED if a consumer must get no messages yet."""
    if known.lacks(stated):
        unread = f"The consumer of group {group} must first read from its inbox whether the group had a filter."
        raise Refused(
            Error.FILTER_CHANGED,
            f"group {group} on {topic}",
            message=known.problem(group, topic, stated) or unread,
            hint="Nothing was leased. Retry.",
        )


def with_horizon(delivered: Delivered, mark: Mark, metadata: View, reached_offset: int) -> Delivered:
    """Return a key-ordered delivery with the mark's horizon, unless the group has certainly not passed it before.

    `reached_offset` is how far the group had got before its last reset, here or at another site.
    """
    horizon_ms = mark.horizon_s * 1_000
    # A group that lagged at the change has not passed its backlog. The cluster knows that, unless it has lost the
    # change. The horizon was rounded up.
    is_backlog = delivered.inherited_time_ms and delivered.first_offset >= reached_offset
    if is_backlog and not any(start_ms < horizon_ms < end_ms + 1_000 for start_ms, end_ms in _restores(metadata)):
        return delivered
    skip_horizon_ms = delivered.skip_horizon_time_ms or BEFORE_ANY_HORIZON_MS
    return replace(delivered, filter_horizon_time_ms=horizon_ms, skip_horizon_time_ms=skip_horizon_ms)
