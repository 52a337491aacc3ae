"""Validates the frames of cross-shard transactions and builds their commands."""

from collections.abc import Sequence

from tallymq.proto.broker_logic.model import HalfFrame
from tallymq.proto.broker_logic.translation import with_role
from tallymq.proto.broker_logic.validation import (
    FEWER_MESSAGES,
    TIME_MS_MAX,
    check_participant_count,
    check_present,
    check_range,
)
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.txn.model.commands import Prepare
from tallymq.txn.model.types import Participant
from tallymq.txn.queries.apply_cost import TRANSACTION_COST_MAX, cost_of_participants


def _check_apply_cost(shard: Shard, participants: Sequence[Participant]) -> None:
    """Reject a transaction whose decision, a single entry, would take the coordinator's shard too long to apply."""
    if not shard.is_leader:
        # A follower may not have the listed participants yet, and it rejects the proposal anyway.
        return
    own = [one for one in participants if one.shard == shard.number]
    for one in own:
        if one.index > shard.applied_index:
            # A producer learns an index only from a reply, which is sent after the entry was applied. So a valid index
            # was applied by this leader or by an earlier leader.
            raise Refused(Error.WRONG_HANDLE, f"index {one.index} is not stored yet")
    cost = cost_of_participants(shard.view, own)
    if cost > TRANSACTION_COST_MAX:
        message = (
            "This transaction has too many key-ordered or delayed messages on one shard; "
            f"the limit is about {TRANSACTION_COST_MAX:,}. None of them will be delivered."
        )
        raise Refused(Error.TOO_MANY_ITEMS, message=message, hint=FEWER_MESSAGES)


def cross_shard_command(cluster: Cluster, shard: Shard, frame: HalfFrame, plain: Prepare) -> Prepare:
    """Return the Prepare command `plain`, converted to a participant's or a coordinator's command. Raises Refused."""
    if (coordinator := frame.coordinator) is not None:
        check_present(coordinator.instance, "coordinator.instance")
        check_present(coordinator.deadline_ms, "coordinator.deadline_ms")
        check_range(coordinator.deadline_ms, 1, TIME_MS_MAX, "coordinator.deadline_ms")
        cluster.shard_of_handle(coordinator.shard)
    else:
        participants = frame.participants or ()
        check_participant_count(len(participants))
        if participants:
            # The frame must have the identity and deadline that its participants have stored. If a participant is told
            # to roll back, the shard blocks this frame only until that deadline, and a default deadline could be later.
            check_present(frame.identity.instance, "identity.instance")
            check_present(frame.identity.deadline_ms, "identity.deadline_ms")
        for number in {participant.shard for participant in participants}:
            cluster.shard_of_handle(number)
        _check_apply_cost(shard, participants)
    return with_role(plain, frame)
