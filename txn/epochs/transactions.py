"""Marks the transactions in doubt as inherited, and reconciles the parts of cross-shard transactions.

| coordinator | a participant | result                                                                          |
|-------------|---------------|---------------------------------------------------------------------------------|
| decided     | in doubt      | the participant follows now, before the decision can expire                     |
| in doubt    | decided       | the coordinator follows                                                         |
| in doubt    | missing       | incomplete: left to an operator                                                 |
| missing     | in doubt      | incomplete; in a backup it had not been prepared yet, and an inquiry rolls back |
| committed   | missing       | reported                                                                        |
| missing     | committed     | reported                                                                        |
"""

from collections.abc import Sequence

from tallymq.txn.epochs.repairs import Repairs
from tallymq.txn.epochs.shard import StoppedShard
from tallymq.txn.messages import check_schedule, coordinator, transaction
from tallymq.txn.model import keys
from tallymq.txn.model.commands import Decide, Decision
from tallymq.txn.model.state import CoordinatorState, FrameState, HalfState
from tallymq.txn.model.types import Inherited, Participant, Role, TransactionState

DECIDED_BY = "tallymqd: as another shard had recorded"

Shards = Sequence[StoppedShard]


def reconcile(shards: Shards, repairs: Repairs, *, is_backup: bool) -> None:
    """Apply the table above."""
    for shard in shards:
        for half in shard.in_doubt():
            if half.role is Role.COORDINATOR:
                _follow_participants(shards, shard, half)
    for shard in shards:
        for half in shard.in_doubt():
            if half.role is Role.PARTICIPANT:
                _follow_coordinator(shards, shard, half, is_backup=is_backup)
            else:
                _inherit(shard, half, is_whole=True)
        for _, half in () if is_backup else shard.scan(keys.HALVES, HalfState):
            if half.committed:
                _report_losses(shards, shard, half, repairs)


def force(shard: StoppedShard, half: HalfState, *, commit: bool) -> None:
    """Decide all that is in doubt in a half batch, and what depends on it in its shard."""
    if half.role is Role.SIBLING:
        half = _first_half(shard, half.source.instance, half.source.sequence) or half
    source = half.source
    chosen = transaction.states_of(half)[TransactionState.IN_DOUBT] if half.role is Role.ALONE else coordinator.FIRST
    name = (source.reference.index, source.reference.batch, source.instance, source.sequence)
    with shard.edit() as draft:
        if half.role is Role.PARTICIPANT:
            transaction.move_all(draft, half, coordinator.DECIDED_BY, commit=commit)
        else:
            decision = Decision(*name, chosen, 0) if commit else Decision(*name, 0, chosen)
            transaction.decide(draft, Decide.forced(DECIDED_BY, decision))


def _follow_participants(shards: Shards, shard: StoppedShard, half: HalfState) -> None:
    name, owner = (shard.number, half.source.instance, half.source.sequence), (half.producer_group, half.principal)
    listed = _listed(shard, half)
    found = [_half(shards[one.shard], one.index, one.batch) for one in listed if one.shard < len(shards)]
    parts = [part for part in found if part is not None and coordinator.is_part_of(part, name, owner)]
    if any(part.committed or part.rolled_back for part in parts):
        force(shard, half, commit=any(part.committed for part in parts))
    else:
        _inherit(shard, half, is_whole=len(parts) == len(listed))


def _follow_coordinator(shards: Shards, shard: StoppedShard, half: HalfState, *, is_backup: bool) -> None:
    home, first = _coordinator_of(shards, half)
    if first is None or coordinator.outcome(first) is TransactionState.IN_DOUBT:
        _inherit(shard, half, is_whole=first is not None or is_backup)
        return
    own = Participant(shard.number, half.source.reference.index, half.source.reference.batch)
    force(shard, half, commit=bool(first.committed) and own in _listed(home, first))


def _inherit(shard: StoppedShard, half: HalfState, *, is_whole: bool) -> None:
    wanted = Inherited.WHOLE if is_whole else Inherited.INCOMPLETE
    if wanted > half.inherited:
        with shard.edit() as draft:
            check_schedule.inherit(draft, half, wanted)


def _report_losses(shards: Shards, shard: StoppedShard, half: HalfState, repairs: Repairs) -> None:
    """Report a committed half batch's transaction if another part is missing and cannot just have expired."""
    if half.coordinator is not None:
        home, first = _coordinator_of(shards, half)
        if first is None and home.last_ms < half.prepared_ms + transaction.DECIDED_KEPT_MS:
            repairs.note_partly_lost(half.coordinator.instance, half.coordinator.sequence)
    elif half.role is Role.COORDINATOR:
        listed = [one for one in _listed(shard, half) if one.shard < len(shards)]
        if any(one.index > shards[one.shard].last_index for one in listed):
            repairs.note_partly_lost(half.source.instance, half.source.sequence)


def _coordinator_of(shards: Shards, half: HalfState) -> tuple[StoppedShard, HalfState | None]:
    """Return a participant's coordinator, if it is stored, after the shard that was searched for it."""
    name = half.coordinator
    if name is None or name.shard >= len(shards):
        return shards[0], None
    first = _first_half(shards[name.shard], name.instance, name.sequence)
    is_owned = first is not None and (first.producer_group, first.principal) == (half.producer_group, half.principal)
    return shards[name.shard], first if is_owned else None


def _first_half(shard: StoppedShard, instance: int, sequence: int) -> HalfState | None:
    frame = shard.get(keys.frame_key(instance, sequence), FrameState)
    if frame is None or not frame.prepared:
        return None
    reference = frame.batches[0].source.reference
    return _half(shard, reference.index, reference.batch)


def _half(shard: StoppedShard, index: int, batch: int) -> HalfState | None:
    return shard.get(keys.half_key(index, batch), HalfState)


def _listed(shard: StoppedShard, half: HalfState) -> tuple[Participant, ...]:
    state = shard.get(keys.coordinator_key(half.source.reference.index, half.source.reference.batch), CoordinatorState)
    return () if state is None else state.participants
