"""Consumer groups and their settings."""

from typing import NamedTuple

from msgspec.structs import replace

from tallymq.txn.consumption import departure, provisional
from tallymq.txn.messages.queue import find_by_id
from tallymq.txn.metadata.tenant import count_group_name
from tallymq.txn.model import keys
from tallymq.txn.model.answers import GroupInfo
from tallymq.txn.model.commands import PutGroup, PutTopicPolicy
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.state import CursorState, Forgotten, GroupState, QueueState, TopicState

ATTEMPTS_MAX_DEFAULT = 16
LEASE_MS_DEFAULT = 30_000
BACKOFF_MS_MIN_DEFAULT = 1_000
BACKOFF_MS_MAX_DEFAULT = 300_000
POLICIES_MAX = 256
"""The most topic policies per group. They are stored with the group, which every lease command reads."""
NO_GROUP = GroupState(number=0, attempts_max=0, lease_ms=0, backoff_ms_min=0, backoff_ms_max=0)
"""Stands for a group that does not exist. With a `deletion`, it is the tombstone of a deleted group."""
_DOUBLINGS_MAX = 40
"""Keeps the backoff a small integer at any attempt. One millisecond that is doubled so often is over 30 years."""


class GroupOnQueue(NamedTuple):
    """A group, a queue, and the group's cursor on it. `cursor` is None until the group has a position there."""

    group: GroupState
    queue: QueueState
    cursor_id: bytes
    cursor: CursorState | None


def default_group(name: str) -> PutGroup:
    """Return the command that creates a group with default settings, unless it exists when the command is applied."""
    return PutGroup(
        name, ATTEMPTS_MAX_DEFAULT, LEASE_MS_DEFAULT, BACKOFF_MS_MIN_DEFAULT, BACKOFF_MS_MAX_DEFAULT, new_only=True
    )


def forgotten(draft: Draft) -> int:
    """Return the metadata index up to which this shard has forgotten the deletions of groups.

    A deletion at or below this index no longer distinguishes an old group from a new group of the same name.
    """
    return (draft.get(keys.FORGOTTEN, Forgotten) or Forgotten()).index


def predates(draft: Draft, deletion: int, other: int) -> bool:
    """Return whether a group that was created after `deletion` is older than the deletion `other` of the same name.

    Both are indexes in the metadata shard. A deletion that this shard has forgotten does not count.
    """
    return deletion < other and forgotten(draft) < other


def put_group(draft: Draft, command: PutGroup) -> Done | Rejection:
    """Create a group or update its settings. A proposer that has not seen the name's last deletion is rejected."""
    key = keys.group_key(command.name)
    known = draft.get(key, GroupState) or NO_GROUP
    if known.number:
        if known.leaving or predates(draft, known.deletion, command.deletion):
            return Rejection.GROUP_DELETING
        if command.new_only:
            return Done()
    if predates(draft, command.deletion, known.deletion):
        return Rejection.METADATA_BEHIND
    if known is NO_GROUP:
        count_group_name(draft, command.name)
    number = known.number
    deletion = known.deletion
    if not number:
        # The metadata shard does not store the index of a forgotten deletion, because a shard that is added later would
        # mistake the index for a new deletion.
        deletion = 0 if draft.metadata_shard and command.deletion <= forgotten(draft) else command.deletion
        counts = draft.counts()
        number = counts.group_number_next
        draft.put_counts(replace(counts, group_number_next=number + 1))
    policies = command.policies if command.sets_policies else known.policies
    wanted = GroupState(
        number=number,
        attempts_max=command.attempts_max,
        lease_ms=command.lease_ms,
        backoff_ms_min=command.backoff_ms_min,
        backoff_ms_max=command.backoff_ms_max,
        deletion=deletion,
        policies=policies,
        options=known.options,
        options_version=known.options_version,
        kept_until_ms=known.kept_until_ms,
    )
    # A leader with stale metadata must not bring back older options, for example resume a paused group.
    if command.options_version > known.options_version:
        wanted = replace(wanted, options=command.options, options_version=command.options_version)
        departure.options_changed(draft, command.name, known, wanted)
        draft.group_changed(command.name)
    if wanted != known:
        draft.put(key, wanted)
        draft.metadata_changed()
    return Done()


def put_topic_policy(draft: Draft, command: PutTopicPolicy) -> Done | Rejection:
    """Set or remove a group's policy for one topic. At the limit, policies for nonexistent topics are dropped."""
    group = present(draft, command.name)
    if isinstance(group, Rejection):
        return group
    policies = [policy for policy in group.policies if policy.topic != command.policy.topic]
    if not command.remove:
        if len(policies) >= POLICIES_MAX:
            policies = [policy for policy in policies if draft.get(keys.topic_key(policy.topic), TopicState)]
        if len(policies) >= POLICIES_MAX:
            return Rejection.TOO_MANY_POLICIES
        policies.append(command.policy)
    wanted = replace(group, policies=tuple(sorted(policies, key=lambda policy: policy.topic)))
    if wanted != group:
        draft.put(keys.group_key(command.name), wanted)
        draft.metadata_changed()
    return Done()


def on_topic[Settings: (GroupState, GroupInfo)](group: Settings, topic: str) -> Settings:
    """Return the group with the settings that are in effect on a topic."""
    for policy in group.policies:
        if policy.topic == topic:
            return replace(
                group,
                attempts_max=policy.attempts_max,
                lease_ms=policy.lease_ms or group.lease_ms,
                backoff_ms_min=policy.backoff_ms_min,
                backoff_ms_max=policy.backoff_ms_max,
            )
    return group


def present(draft: Draft, name: str) -> GroupState | Rejection:
    """Return an active group, or a rejection if it does not exist or is being deleted."""
    state = draft.get(keys.group_key(name), GroupState)
    if state is None or not state.number:
        return Rejection.UNKNOWN_GROUP
    return Rejection.GROUP_DELETING if state.leaving else state


def backoff_ms(group: GroupState, attempt: int) -> int:
    """Return the wait after delivery number `attempt` failed. It doubles with each attempt, up to a maximum."""
    doublings = min(max(attempt - 1, 0), _DOUBLINGS_MAX)
    return min(group.backoff_ms_min << doublings, max(group.backoff_ms_max, group.backoff_ms_min))


def find_cursor(draft: Draft, name: str, topic: str, topic_id: int, number: int) -> GroupOnQueue | Rejection:
    """Look up a group's cursor on a queue. Return a rejection if either is missing or is being deleted."""
    group = present(draft, name)
    if isinstance(group, Rejection):
        return group
    queue = find_by_id(draft, topic, topic_id, number)
    if isinstance(queue, Rejection):
        return queue
    cursor_id = keys.cursor_id_of(queue.topic_id, number, group.number)
    return GroupOnQueue(group, queue, cursor_id, provisional.position(draft, cursor_id))
