"""The order and the ages of backups, some of which may have been taken under a wrong clock.

A new backup always gets the highest ID, so the IDs follow the cluster's progress. Raft's terms and indexes alone would
not do, because they start again when a cluster is recreated, or returns to a copy of its data directories.

The manifest's field `clock` lets `prune` leave a jump of the clock out of a backup's age.

Stored data: terms and indexes order only the backups that a version before 0.5.0 has dated in the future.
"""

import contextlib
import secrets
from collections.abc import Iterable, Sequence

from tallymq._shared.backup.manifest import Manifest, time_of

CLOCK_NOISE_MS = 60_000
"""A smaller difference between two clocks, or a smaller change in it, is not taken for a wrong clock."""


def next_time_ms(ids: Iterable[str], now_ms: int) -> int:
    """Return the time for the ID of a backup that follows these."""
    highest_ms = 0
    for each in ids:
        with contextlib.suppress(ValueError):
            highest_ms = max(highest_ms, time_of(each))
    # The random part keeps concurrent backups apart.
    return now_ms if now_ms > highest_ms else highest_ms + 1 + secrets.randbelow(10_000)


def corrected(ids: Sequence[str], manifests: Iterable[Manifest], now_ms: int) -> list[str]:
    """Move each backup that a version before 0.5.0 dated in the future before those with more progress."""
    order = list(ids)
    by_clock = [each for each in manifests if each.clock is None]
    for future in (each for each in by_clock if each.time_ms > now_ms + CLOCK_NOISE_MS):
        position = order.index(future.id)
        later = [order.index(each.id) for each in by_clock if _progress(each) > _progress(future)]
        order.insert(min([position, *later]), order.pop(position))
    return order


def _progress(manifest: Manifest) -> list[tuple[int, int]]:
    return [(shard.term, shard.index) for shard in manifest.shards]


def age_ms(manifest: Manifest, latest: Manifest, now_ms: int) -> int:
    """Return a backup's age, without the time that the clock had gained on the cluster by the latest backup."""
    gained_ms = _ahead_ms(latest) - _ahead_ms(manifest)
    return now_ms - manifest.taken_ms - (gained_ms if gained_ms > CLOCK_NOISE_MS else 0)


def _ahead_ms(manifest: Manifest) -> int:
    return manifest.clock.ahead_ms if manifest.clock else 0
