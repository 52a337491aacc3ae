"""Moves the states of all shards into a new epoch."""

from collections.abc import Sequence

from msgspec.structs import replace

from tallymq.txn.consumption.key_lock import first_token
from tallymq.txn.consumption.offsets import recalled
from tallymq.txn.epochs import metadata, nodes, transactions
from tallymq.txn.epochs.repairs import Repairs
from tallymq.txn.epochs.shard import PAGE, StoppedShard
from tallymq.txn.maintenance import time_steps
from tallymq.txn.metadata import webhook
from tallymq.txn.metadata.versioning import raise_version
from tallymq.txn.model import jumps, keys
from tallymq.txn.model.commands import DropMqttServer, RaiseVersion
from tallymq.txn.model.state import CursorState, EpochStart, EpochState
from tallymq.txn.model.types import REFUNDS_VERSION, TIME_STEPS_VERSION
from tallymq.txn.mqtt.layout import SERVERS, Server, last_number
from tallymq.txn.mqtt.sessions import drop_server
from tallymq.txn.queries.cross_shard import recorded_version
from tallymq.txn.queries.epoch import STARTS_MAX, epoch_of, epoch_starts, inherited_total

COUNTED_GAP_MS_MAX = 86_400_000
"""Up to this age, data from before jumps keeps its version. The gap then counts, as an outage does on that version."""


def begin(shards: Sequence[StoppedShard], survivor: nodes.Survivor | None) -> Repairs:
    """Begin the epoch on all shards, which are given in order. `survivor` is None for a restore."""
    repairs = Repairs()
    if epoch_of(shards[0].view) != shards[0].epoch:
        transactions.reconcile(shards, repairs, is_backup=survivor is None)
        metadata.reconcile(shards, repairs)
        for shard in shards:
            _raise_tokens(shard)
        _end_mqtt_connections(shards[0])
        _record(shards, survivor, repairs)
    repairs.in_doubt = sum(inherited_total(shard.view) for shard in shards)
    return repairs


def _raise_tokens(shard: StoppedShard) -> None:
    """Continue above every lease token of the lost history, which consumers' databases and receipts still hold.

    A running consumer may also hold an offset of that history, which is used again now.
    """
    for key, cursor in shard.scan(keys.CURSORS, CursorState):
        with shard.edit() as draft:
            token = max(cursor.lease_last, first_token(jumps.rising_ms(draft)))
            draft.put(key, replace(recalled(cursor), lease_last=token))


def _end_mqtt_connections(shard: StoppedShard) -> None:
    """A gateway that keeps running would never again close a connection that it closed in the lost history."""
    for key, _ in shard.scan(SERVERS, Server):
        while shard.get(key, Server) is not None:
            with shard.edit() as draft:
                drop_server(draft, DropMqttServer(last_number(key), PAGE))


def needs_jump(newest_ms: int, epoch: int) -> bool:
    """Return whether data from before jumps is so old that it is raised to them, and so loses its way back."""
    return epoch - newest_ms > COUNTED_GAP_MS_MAX


def _record(shards: Sequence[StoppedShard], survivor: nodes.Survivor | None, repairs: Repairs) -> None:
    """Store the epoch and the jump to it, in the metadata shard last: its record marks the whole run as complete."""
    # Stored data: old data is raised as far as its epoch and its jump need. The rest is left to the running cluster,
    # which may hold upgrades. Each node restores by itself, so a setting must not decide: the replicas would differ.
    newest_ms = max(shard.last_ms for shard in shards)
    needed = TIME_STEPS_VERSION if needs_jump(newest_ms, shards[0].epoch) else REFUNDS_VERSION
    version = max(needed, *(recorded_version(shard.view) for shard in shards))
    shard_ends_ms = () if survivor is None else tuple(shard.last_ms for shard in shards)
    starts = (*epoch_starts(shards[0].view), EpochStart(shards[0].epoch, newest_ms, shard_ends_ms))[-STARTS_MAX:]
    for shard in reversed(shards):
        with shard.edit() as draft:
            if shard is shards[0]:
                draft.index = metadata.highest_index(shards) + 1
                nodes.rewrite(draft, shard.view, survivor, len(shards))
                if survivor is None:
                    repairs.held_webhooks = webhook.hold_all(draft, epoch_of(shard.view))
                counts = draft.counts()
                draft.put_counts(replace(counts, topic_id_next=max(counts.topic_id_next, shard.epoch)))
            raise_version(draft, RaiseVersion(version))
            if version >= TIME_STEPS_VERSION:
                # A shard that starts empty has nothing to age, but only a jump lets it follow a corrected clock.
                time_steps.jump_to_epoch(draft, shard.last_ms or newest_ms)
            draft.put(keys.EPOCH, EpochState(shard.epoch, draft.index, starts if shard is shards[0] else ()))
