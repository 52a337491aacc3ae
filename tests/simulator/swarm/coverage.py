"""Counts the commands that took effect, and the situations in which features met."""

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, get_args

from tallymq.txn.model import commands as c
from tallymq.txn.model import keys, outcomes
from tallymq.txn.model.draft import reading
from tallymq.txn.model.state import Counting, HalfState
from tallymq.txn.model.types import MACHINE_VERSION_MIN, Delete, Effect, Put, Role, View
from tests.support.reference_counts import pairs

if TYPE_CHECKING:
    from tests.simulator.swarm.shard_model import ShardModel
    from tests.simulator.swarm.world import Swarm

COMMANDS = tuple(kind.__name__ for kind in get_args(c.Command))

RESET_IN_REDRIVE = "a reset while redriven messages are unfinished"
GROWTH_IN_TRANSACTION = "a topic grows during a transaction across shards"
DELETION_IN_TRANSACTION = "a topic's deletion meets a transaction in doubt"
QUOTA_IN_NEW_EPOCH = "a restored quota refuses a call"
TRANSACTION_IN_NEW_EPOCH = "a new epoch inherits a transaction in doubt"
MIXED_VERSIONS = "a call is refused because versions are mixed"
UPGRADE_WITH_DATA = "a shard with messages moves to the newest version"
GOING_BACK = "a node returns to the last release during a held upgrade"
HELD_UPGRADE_FINISHED = "the operator finishes a held upgrade"
CHANGE_IN_COUNTING = "a shard that counts its usage changes what it has yet to count"
STEP_BACK = "a shard's time steps back while it has a transaction in doubt or a lease"
PURGE_OF_LEASES = "a purge takes messages that were delivered and are not finished"
JOINED_MESSAGES = "the frames of several streams are proposed together"
JOINED_DECISIONS = "the decisions of several streams are proposed together"
MEETINGS = (
    JOINED_MESSAGES,
    JOINED_DECISIONS,
    PURGE_OF_LEASES,
    STEP_BACK,
    RESET_IN_REDRIVE,
    GROWTH_IN_TRANSACTION,
    DELETION_IN_TRANSACTION,
    QUOTA_IN_NEW_EPOCH,
    TRANSACTION_IN_NEW_EPOCH,
    MIXED_VERSIONS,
    UPGRADE_WITH_DATA,
    GOING_BACK,
    HELD_UPGRADE_FINISHED,
    CHANGE_IN_COUNTING,
)


def took_effect(command: c.Command, result: outcomes.Result, effects: Sequence[Effect]) -> bool:
    """Return whether a command succeeded and did something. `effects` are those of its whole entry."""
    match result:
        case outcomes.Rejection():
            return False
        case outcomes.RangesDone() | outcomes.Resolved():
            is_done = None in result.results
        case outcomes.Decided():
            is_done = outcomes.DecisionOutcome(0, 0) in result.outcomes
        case _:
            is_done = all(getattr(result, name, True) for name in ("runs", "count", "dropped", "removed", "handled"))
    # A barrier never writes, nor does an inquiry whose coordinator exists.
    return is_done and (isinstance(command, c.Barrier | c.Inquire) or any(isinstance(e, Put | Delete) for e in effects))


def _is_ahead_of_counting(view: View, effects: Sequence[Effect]) -> bool:
    counting = reading(view).get(keys.COUNTING, Counting)
    stored = [each.key for each in effects if isinstance(each, Put | Delete) and each.key[:1] == keys.DELAYED]
    return counting is not None and any(key >= counting.next_key for key in stored)


class Coverage:
    """`counts` is by the name of a command or meeting."""

    def __init__(self, world: Swarm) -> None:
        self.counts = Counter[str]()
        self.has_restored_quota = False
        """Whether the tenant's quotas are those that an epoch began with."""
        self._world = world

    def applied(
        self, shard: ShardModel, command: c.Command, result: outcomes.Result, effects: Sequence[Effect]
    ) -> None:
        """Count a command. The shard's state and model are still those before its entry."""
        if not took_effect(command, result, effects):
            return
        self.counts[type(command).__name__] += 1
        match command:
            case c.Publish() | c.Expire():
                self.counts[CHANGE_IN_COUNTING] += _is_ahead_of_counting(shard.view, effects)
            case c.ResetQueue():
                owed = shard.deliveries.owed(shard.place(command.group, command.topic, command.queue))
                self.counts[RESET_IN_REDRIVE] += any(message.only_for for _, message in owed)
            case c.UpdateTopic() if "queue_shards" in command.changed:
                self.counts[GROWTH_IN_TRANSACTION] += self._has_participant_in_doubt(command.name)
            case c.RaiseVersion(version=version) if version > MACHINE_VERSION_MIN:
                self.counts[UPGRADE_WITH_DATA] += bool(shard.ids and self._world.shape.old_version)
                self.counts[HELD_UPGRADE_FINISHED] += self._world.shape.holds_upgrade
            case c.StepTime() if command.to_ms < command.from_ms:
                scheduled = (keys.IN_DOUBT, keys.IN_FLIGHT)
                self.counts[STEP_BACK] += any(shard.view.range(each, keys.end_of(each), 1) for each in scheduled)
            case c.PurgeQueue():
                in_flight = keys.IN_FLIGHT + keys.queue_id_of(command.topic_id, command.queue)
                deleted = [each.key for each in effects if isinstance(each, Delete)]
                self.counts[PURGE_OF_LEASES] += any(key.startswith(in_flight) for key in deleted)
            case c.PutQuotas():
                self.has_restored_quota = False

    def joined(self, whole: c.Command) -> None:
        """Count a joined proposal."""
        self.counts[JOINED_DECISIONS if isinstance(whole, c.Decide) else JOINED_MESSAGES] += 1

    def refused(self, error: str) -> None:
        """Count the error that a client got."""
        self.counts[DELETION_IN_TRANSACTION] += error == "TOPIC_IN_DOUBT"
        self.counts[MIXED_VERSIONS] += error == "UPGRADE_UNFINISHED"
        self.counts[QUOTA_IN_NEW_EPOCH] += "QUOTA" in error and self.has_restored_quota

    def _has_participant_in_doubt(self, topic: str) -> bool:
        return any(
            half.topic == topic
            and half.role is Role.PARTICIPANT
            and half.next_check_ms
            and half.coordinator.shard != at
            for at, log in enumerate(self._world.logs)
            for _, half in pairs(log.model.view, keys.HALVES, HalfState)
        )
