"""A group's options, which an operator changes one at a time: for the whole group, or for one topic."""

from msgspec.structs import replace

from tallymq.txn.consumption import departure, reset_log
from tallymq.txn.consumption.group import POLICIES_MAX, predates, present
from tallymq.txn.model import keys
from tallymq.txn.model.answers import GroupInfo
from tallymq.txn.model.commands import CopyDeparture, LeaveTopic, UpdateGroup
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.state import GroupState, TopicState
from tallymq.txn.model.types import FilterSetter, GroupOptions

DEPARTURES_MAX = 256
"""How many departures a group remembers for topics on which it has no options. Beyond that, it forgets the oldest."""


def update(draft: Draft, command: UpdateGroup) -> Done | Rejection:
    """Change some options of a group.

    At `POLICIES_MAX` topics, the options of topics that no longer exist are dropped.
    """
    group = present(draft, command.name)
    if isinstance(group, Rejection):
        return group
    topic = command.options.topic
    before = options_of(group, topic)
    after = replace(before, **{name: getattr(command.options, name) for name in command.changed})
    if "max_rate" in command.changed:
        # Both fields are one limit, which a client that knows only `max_rate` must be able to replace.
        after = replace(after, max_rate_per_hour=command.options.max_rate_per_hour)
    if after == before:
        return Done()
    options = [each for each in group.options if each.topic != topic]
    if after != GroupOptions(topic):
        options.append(after)
    if _count_topics(options) > POLICIES_MAX:
        options = [each for each in options if each.topic in ("", topic) or _exists(draft, each.topic)]
    if _count_topics(options) > POLICIES_MAX:
        return Rejection.TOO_MANY_POLICIES
    _store(draft, command.name, group, options)
    return Done()


def leave(draft: Draft, command: LeaveTopic) -> Done | Rejection:
    """Replace a group's policy and options for a topic by the time of its departure, which the shards carry out."""
    group = present(draft, command.name)
    if isinstance(group, Rejection):
        return group
    topic = command.topic
    others = [each for each in group.options if each.topic != topic]
    left_ms = reset_log.next_move_ms(draft, command.name, group, topic)
    departures = [*filter(_is_only_departure, others), GroupOptions(topic, left_ms=left_ms)]
    # A deleted topic has no cursors left to remove.
    departures = sorted((each for each in departures if _exists(draft, each.topic)), key=lambda each: each.left_ms)
    options = [each for each in others if not _is_only_departure(each)] + departures[-DEPARTURES_MAX:]
    policies = tuple(each for each in group.policies if each.topic != topic)
    _store(draft, command.name, replace(group, policies=policies), options)
    return Done()


def copy_departure(draft: Draft, command: CopyDeparture) -> Done | Rejection:
    """Take over newer options from the metadata shard, and carry out the departures that they record."""
    group = present(draft, command.name)
    if isinstance(group, Rejection):
        return group
    if predates(draft, *sorted((group.deletion, command.deletion))):
        # The options are those of an older or a newer group of the same name.
        return Rejection.UNKNOWN_GROUP
    if command.options_version > group.options_version:
        changed = replace(group, options=command.options, options_version=command.options_version)
        departure.options_changed(draft, command.name, group, changed)
        draft.put(keys.group_key(command.name), changed)
        draft.group_changed(command.name)
    return Done()


def _store(draft: Draft, name: str, group: GroupState, options: list[GroupOptions]) -> None:
    """Store a group with the next version of its options."""
    options.sort(key=lambda each: each.topic)
    changed = replace(group, options=tuple(options), options_version=group.options_version + 1)
    departure.options_changed(draft, name, group, changed)
    # A change restarts the expiry time, so that consumers have time to return to a resumed group.
    kept_until_ms = draft.stamped_ms + options_of(changed).expires_after_ms
    draft.put(keys.group_key(name), replace(changed, kept_until_ms=kept_until_ms))
    draft.group_changed(name)
    draft.metadata_changed()


def _count_topics(options: list[GroupOptions]) -> int:
    return sum(bool(each.topic) and not _is_only_departure(each) for each in options)


def _is_only_departure(options: GroupOptions) -> bool:
    return options == GroupOptions(options.topic, left_ms=options.left_ms)


def has_settings(options: GroupOptions) -> bool:
    """Return whether options hold more than the broker's own records, such as the time of a departure."""
    return settings_of(options) != GroupOptions(options.topic)


def settings_of(options: GroupOptions) -> GroupOptions:
    """Return options without the broker's own records."""
    return replace(options, left_ms=0, inherited_filter_ms=0, database_exclusions=(), mirrored_until_ms=0)


def _exists(draft: Draft, topic: str) -> bool:
    return draft.get(keys.topic_key(topic), TopicState) is not None


def options_of(group: GroupState | GroupInfo, topic: str = "") -> GroupOptions:
    """Return the options that are set for a topic, or for the whole group. The two are not merged."""
    return next((each for each in group.options if each.topic == topic), GroupOptions(topic))


def is_paused(group: GroupState | GroupInfo, topic: str) -> bool:
    """Return whether the whole group is paused, or the group on this topic."""
    return any(each.paused and each.topic in ("", topic) for each in group.options)


def expires_after_ms(group: GroupState | GroupInfo) -> int:
    """Return how long a group lasts without consumers; 0 if it never expires, as when it is paused on any topic."""
    return 0 if any(each.paused for each in group.options) else options_of(group).expires_after_ms


def filter_on(group: GroupState | GroupInfo, topic: str) -> tuple[str, str]:
    """Return the tags and the condition of the group's filter on a topic. Both are empty if it has none."""
    options = options_of(group, topic)
    return options.tags, options.where


def has_consumers_filter(group: GroupState | GroupInfo | None, topic: str) -> bool:
    """Return whether a consumer has set the group's filter on a topic, which other consumers then do not inherit."""
    return group is not None and options_of(group, topic).filter_setter == FilterSetter.CONSUMER


def dead_letters_kept_ms(group: GroupState | GroupInfo, topic: str) -> int:
    """Return how long a group keeps its dead letters on a topic, or 0 if the cluster's setting applies."""
    return options_of(group, topic).dead_letters_kept_ms or options_of(group).dead_letters_kept_ms
