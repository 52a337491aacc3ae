"""Makes a stopped node a member of a new cluster epoch.

The steps are ordered so that the storage opens after a crash at any point, and the same call then completes them:

1. `epoch.json` marks the directory as unfinished, so that no node starts from it.
2. All entries in the log are applied, and `txn.epochs` rewrites the states. The store is flushed.
3. Each shard's log restarts at a base with the new members, and with the epoch as its term. The log is synced.
4. The store's applied indexes follow, and the mark is cleared.
"""

from collections.abc import Sequence
from functools import partial

from tallymq.raftlog.apply.replica import Overlay, Replica, ShardView
from tallymq.raftlog.apply.state_format import check_format, format_for
from tallymq.raftlog.errors import BodyDamaged, BodyRemoved, DirectoryRefused
from tallymq.raftlog.membership import Configuration, Place, encode_configuration, initial_configuration
from tallymq.raftlog.node.opening import Opened
from tallymq.raftlog.node.shard_builder import initial_places, wall_ms
from tallymq.raftlog.offline.storage import checkpoint, drop_other_generations, replica_of, sync, write
from tallymq.raftlog.settings import METADATA_SHARD, HostSettings
from tallymq.raftlog.storage import keys
from tallymq.raftlog.storage.empty_ranges import EmptyRanges
from tallymq.raftlog.storage.epoch_file import EPOCH_MAX, EpochRecord, write_epoch
from tallymq.raftlog.storage.locations import decode_location
from tallymq.raftlog.storage.store import Pair, Store, despite_stalls
from tallymq.raftlog.wal.payloads import Base
from tallymq.raftlog.wal.sparse import SPARSE_START
from tallymq.txn.epochs.begin import begin
from tallymq.txn.epochs.nodes import Survivor
from tallymq.txn.epochs.repairs import Repairs
from tallymq.txn.epochs.shard import StoppedShard
from tallymq.txn.metadata import layout
from tallymq.txn.model.keys import SEARCHED
from tallymq.txn.model.types import Delete, Effect, Put, Reference
from tallymq.txn.queries.cross_shard import recorded_version
from tallymq.txn.queries.epoch import epoch_state
from tallymq.txn.queries.references import count_by_topic

AHEAD_MS_MAX = 10 * 60_000
"""How far a given epoch may be ahead of this machine's clock. It becomes the shards' time."""


def new_epoch(newest_ms: int, previous: int = 0) -> int:
    """Return an epoch for data whose newest entry is stamped `newest_ms`. It is above the data's `previous` epoch."""
    now_ms = max(wall_ms(), newest_ms + 1)
    if previous <= newest_ms:
        return now_ms
    # The previous epoch came from a clock that was ahead, and the shards have stepped back since. Rise at half speed,
    # as fencing tokens do, so that two restores of one backup still differ and the clock catches up.
    return max(now_ms, previous + 1 + (now_ms - newest_ms) // 2)


def holds(settings: HostSettings, shard: int) -> bool:
    """Return whether this bootstrap member starts with a replica of a shard."""
    return initial_configuration(*initial_places(settings, shard)).place_on(settings.node) is not None


def begin_epoch(opened: Opened, settings: HostSettings, epoch: int, survivor: Survivor | None = None) -> Repairs:
    """Begin an epoch whose members are the `survivor` alone, or else the bootstrap members of the settings.

    The store must have the state of every shard that is not lost. Nodes with equal states, bootstrap members and epochs
    get equal results. Raises DirectoryRefused, before any change, if the epoch or the settings are unusable.
    """
    log, store = opened.log, opened.store
    replicas = [replica_of(log, store, shard) for shard in range(max(settings.shard_count, log.shard_count))]
    _check_epoch(epoch, replicas, is_given=survivor is None)
    if survivor is None and settings.joins:
        raise DirectoryRefused("A restore needs the settings of a bootstrap member, not of a node that joined.")
    write_epoch(settings.data_directory, EpochRecord(epoch, unfinished="recover" if survivor else "restore"))
    for replica in replicas:
        drop_other_generations(store, replica)
        _apply_log(opened, replica)
    # The metadata may list added shards that this node has never held.
    for shard in range(len(replicas), layout.current(replicas[METADATA_SHARD].view).shard_count):
        replicas.append(replica_of(log, store, shard))
        drop_other_generations(store, replicas[-1])
    repairs = begin([_stopped(store, replica, epoch) for replica in replicas], survivor)
    check_format(store, format_for(recorded_version(replica_of(log, store, METADATA_SHARD).view)))
    store.flush()
    bases = {replica.shard: _base(replica, settings, survivor) for replica in replicas}
    for shard, base in bases.items():
        # No quorum of the new epoch depends on what this node may have lost, so its storage ID is 0 again.
        log.append_loss(shard, base, 0)
    sync(log)
    for shard, base in bases.items():
        _move_to_base(store, shard, base, epoch)
        replica = replica_of(log, store, shard)
        drop_other_generations(store, replica)
        repairs.without_bodies += count_by_topic(replica.view, partial(_is_removed, opened, shard))
    checkpoint(log, store)
    log.high_mark.set_end_lost(is_lost=False)
    write_epoch(settings.data_directory, EpochRecord(epoch))
    return repairs


def _check_epoch(epoch: int, replicas: Sequence[Replica], *, is_given: bool) -> None:
    newest_ms = max(replica.stamped_ms for replica in replicas)
    # A recovery chooses its own epoch, above unapplied entries that may be far ahead of the states and the clock.
    epoch_max = EPOCH_MAX
    if is_given:
        previous = max(epoch_state(replica.view).epoch for replica in replicas)
        epoch_max = min(new_epoch(newest_ms, previous) + AHEAD_MS_MAX, EPOCH_MAX)
    if not max(newest_ms, 1) <= epoch <= epoch_max:
        raise DirectoryRefused(
            f"The epoch {epoch} is not a time in Unix milliseconds between the newest entry, {newest_ms}, and now: "
            "check the number and this machine's clock."
        )


def _apply_log(opened: Opened, replica: Replica) -> None:
    """Apply the whole log. Any entry in it may have been committed, and acknowledged, by a leader that is gone."""
    state = opened.log.shard_state(replica.shard)
    for index in range(max(replica.applied_index, state.base_index) + 1, state.last_index + 1):
        replica.apply(index, 0, opened.log.read_entry(replica.shard, index))
        despite_stalls(opened.store, replica.flush_writes)


def _is_removed(opened: Opened, shard: int, reference: Reference) -> bool:
    """Return whether a sparse copy lacks a batch. A lagging replica can get such a copy as a repair from a peer."""
    stored = opened.store.get(keys.location_key(shard, reference.index))
    if stored is not None and decode_location(stored).start == SPARSE_START:
        try:
            opened.log.read_slice(shard, reference.index, reference.start, reference.length)
        except (BodyDamaged, OSError) as error:
            # Other damage must not stop a recovery. The scrub reports it.
            return isinstance(error, BodyRemoved)
    return False


def _stopped(store: Store, replica: Replica, epoch: int) -> StoppedShard:
    prefix, empty_ranges = keys.state_key(replica.shard, replica.generation, b""), EmptyRanges()

    def write_effects(effects: Sequence[Effect]) -> None:
        pairs: list[Pair] = [(prefix + each.key, None) for each in effects if isinstance(each, Delete)]
        for put in (each for each in effects if isinstance(each, Put)):
            if put.key[0] in SEARCHED:
                empty_ranges.written(prefix, put.key)
            pairs.append((prefix + put.key, put.value))
        write(store, pairs)

    view = ShardView(Overlay(store), replica.shard, replica.generation, empty_ranges)
    return StoppedShard(replica.shard, view, write_effects, replica.applied_index, replica.stamped_ms, epoch)


def _base(replica: Replica, settings: HostSettings, survivor: Survivor | None) -> Base:
    """Return where a shard's log restarts. It is empty if this node gets no replica."""
    state = epoch_state(replica.view)
    if survivor is not None:
        own = survivor.node
        member = f"{own.name}+{state.base_index}"
        members = Configuration((Place(member, own.name, own.peer_host, own.peer_port),))
    elif holds(settings, replica.shard):
        members = initial_configuration(*initial_places(settings, replica.shard))
    else:
        return Base(generation=replica.generation + 1)
    return Base(state.base_index, state.epoch, replica.generation, encode_configuration(members))


def _move_to_base(store: Store, shard: int, base: Base, epoch: int) -> None:
    old = keys.configuration_key(shard, 0, 0), keys.configuration_key(shard, keys.GENERATION_MAX, keys.INDEX_MAX)
    despite_stalls(store, lambda: store.delete_range(*old))
    pairs: list[Pair] = [(keys.first_location_key(shard), None)]
    if base.index:
        pairs.append((keys.configuration_key(shard, base.generation, base.index), base.configuration))
        pairs.append((keys.applied_key(shard, base.generation), keys.encode_applied(base.index, epoch)))
    write(store, pairs)
