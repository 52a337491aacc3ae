"""The epoch that every shard stores."""

from collections.abc import Collection, Sequence

from tallymq.txn.model import keys
from tallymq.txn.model.draft import reading
from tallymq.txn.model.state import EpochStart, EpochState
from tallymq.txn.model.types import View

STARTS_MAX = 64
"""The most epochs that are remembered."""


def epoch_state(view: View) -> EpochState:
    """Return a shard's epoch record."""
    return reading(view).get(keys.EPOCH, EpochState) or EpochState()


def epoch_of(view: View) -> int:
    """Return when the cluster was last restored or recovered, in Unix milliseconds, or 0 if it never was."""
    return epoch_state(view).epoch


def epoch_starts(view: View) -> tuple[EpochStart, ...]:
    """Return the epochs that the data of the metadata shard has passed through, oldest first."""
    state = epoch_state(view)
    # Stored data: a restore by a release before 0.12.0 recorded only its epoch.
    return state.starts or ((EpochStart(state.epoch),) if state.epoch else ())


def data_end_ms(
    starts: Sequence[EpochStart], known: Collection[int], topic_id: int | None = None, shards: Collection[int] = ()
) -> int | None:
    """Return the time from which this cluster may lack what a sender stored after the epochs `known`. None if nothing.

    With `topic_id`, the time is that of a topic with queues on `shards`. A topic that does not exist has none of those.
    Without it, the time is the latest that any topic can have.
    """
    own = {each.epoch for each in starts}
    # An epoch that only the sender knows belongs to another restore, of which this cluster has nothing.
    ends_ms = [epoch for epoch in known if epoch not in own]
    for start in (each for each in starts if each.epoch not in known):
        by_shard = start.shard_ends_ms
        if topic_id is None or not by_shard:
            ends_ms.append(start.end_ms)
        elif shards and topic_id < start.epoch and max(shards) < len(by_shard):
            ends_ms.append(min(by_shard[shard] for shard in shards))
        else:
            # The topic was lost, and perhaps created again: ids continue from the epoch. It had any of the shards.
            ends_ms.append(min(by_shard))
    return min(ends_ms, default=None)


def inherited_total(view: View) -> int:
    """Return how many half messages of earlier epochs are in doubt."""
    return reading(view).counts().inherited
