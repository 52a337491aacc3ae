"""Plans the consumer groups, and their topics."""

import math
from functools import partial

from tallymq._base.formats import counted
from tallymq._shared.slips import slips_of
from tallymq.admin import GroupOptions
from tallymq.admin._extended import GroupOutline
from tallymq.admin.groups import FOREVER_MS
from tallymq.cli.apply.files import GROUP_OPTIONS, GROUP_TOPIC_OPTIONS, Settings
from tallymq.cli.apply.leftovers import leftovers_of_group
from tallymq.cli.apply.other_groups import warn_of_other_groups
from tallymq.cli.apply.plan import Change, Phase, Plan, Step, changes_of, differing
from tallymq.cli.apply.starts import Newcomer, plan_starts
from tallymq.cli.command import Run
from tallymq.cli.group import settings_item
from tallymq.cli.group_options import options_item
from tallymq.cli.progress import tracking
from tallymq.proto.rates import GroupRate

_OVERRIDDEN = frozenset(("attempts_max", "lease_ms", "backoff_ms_min", "backoff_ms_max"))
"""The settings that a topic's override replaces together."""
_NO_OPTIONS = GroupOptions(paused=False, expire_after=None, max_rate=None)
_NO_FILTER: Settings = {"tags": "", "where": ""}
_FILTER_RISKS = dict.fromkeys(_NO_FILTER, "changes which messages the group gets")


def plan_groups(run: Run, plan: Plan, declared: dict[str, Settings]) -> None:
    """Add the steps that create or change groups. The topics must have been planned."""
    listed = run.reader.outline_groups()
    plan.note_names("group", declared, listed)
    new_groups = {}
    newcomers = []
    readers = set()
    with tracking(run.printer, "Comparing the groups", declared.items()) as tracked:
        for name, wanted in tracked:
            status = (listed[name] or run.reader.outline_group(name)) if name in listed else None
            started = status.started if status else set()
            readers |= {(name, topic) for topic in started}
            topics = wanted.get("topics", {})
            # An earlier run may have created the group. A rename can be undone until a consumer starts.
            if not started and not (status and status.missing_shards):
                new_groups[name] = [topic for topic, on_topic in topics.items() if "start" not in on_topic]
            newcomers += [
                Newcomer(name, topic, on_topic, is_held=status is not None and topic in status.topics)
                for topic, on_topic in topics.items()
                if topic not in started
            ]
            _plan_group_with_topics(run, plan, name, wanted, status)
    plan_starts(run, plan, newcomers, readers)
    warn_of_other_groups(run, plan, listed, new_groups)


def _plan_group_with_topics(run: Run, plan: Plan, name: str, wanted: Settings, status: GroupOutline | None) -> None:
    own = {key: value for key, value in wanted.items() if key != "topics"}
    _plan_group(run, plan, name, own, status)
    topics = wanted.get("topics", {})
    for topic, on_topic in topics.items():
        plan.warn_if_unknown(f"Group {name}", "topic", topic)
        plan.warnings += slips_of(f"Group {name} on {topic}", on_topic)
        settings = {key: value for key, value in on_topic.items() if key != "start"}
        _plan_topic(run, plan, name, topic, settings, own, status)
    if status is None:
        return
    if status.missing_shards:
        plan.warnings.append(f"A shard has no leader, so group {name} may have topics that are not shown.")
    plan.warnings += leftovers_of_group(status.group, wanted, plan.known["topic"], is_named=True)
    for topic in status.topics:
        if "topics" in wanted and topic not in topics:
            _plan_departure(run, plan, name, topic)
            continue
        if topic not in topics and status.group.filter_setters.get(topic) == "operator":
            _plan_filter_removal(run, plan, status, topic)
        if topic in status.group.topic_settings and _OVERRIDDEN.isdisjoint(topics.get(topic, ())):
            _warn_of_override(plan, status, topic, own)


def _current_options(options: GroupOptions) -> Settings:
    return {**options_item(options), "max_rate": GroupRate(options.max_rate or 0, options.max_rate_per_hour or 0)}


def _retry_settings(wanted: Settings) -> Settings:
    return {name: value for name, value in wanted.items() if name in _OVERRIDDEN}


def _plan_group(run: Run, plan: Plan, name: str, wanted: Settings, status: GroupOutline | None) -> None:
    current = (
        None if status is None else {**settings_item(status.group.settings), **_current_options(status.group.options)}
    )
    changed = differing(wanted, current)
    _check_backoff(plan, f"group {name}", (current or {}) | wanted)
    risks = {}
    if current is not None:
        if (changed.get("expires_after_ms") or math.inf) < (current["expires_after_ms"] or math.inf):
            risks["expires_after_ms"] = "deletes the group once it is idle"
        # The default, 0, follows each topic's retention, so it may be longer or shorter than any other value.
        if changed.get("dead_letters_kept_ms", FOREVER_MS) < (current["dead_letters_kept_ms"] or FOREVER_MS):
            risks["dead_letters_kept_ms"] = "may delete dead letters"
    if changed or current is None:
        changes = changes_of(GROUP_OPTIONS, changed, current, risks)
        change = partial(run.writer.change_group, name, changed, create=True)
        plan.steps.append(Step(Phase.GROUPS, "update" if status else "create", "group", name, changes, change))


def _plan_topic(
    run: Run, plan: Plan, name: str, topic: str, wanted: Settings, of_group: Settings, status: GroupOutline | None
) -> None:
    if _retry_settings(wanted):
        # These make an override, in which the group's other settings would no longer follow the file.
        wanted = _retry_settings(of_group) | wanted
    current = None
    is_held = False
    # A shard without a leader may hide a position, so a filter counts as changed there too.
    if status and (topic in status.topics or status.missing_shards):
        group = status.group
        is_held = topic in group.held_topics or topic in status.read_topics
        inherited = {**settings_item(group.settings), **_retry_settings(of_group)}
        settings = settings_item(group.topic_settings[topic]) if topic in group.topic_settings else inherited
        current = {**settings, **_current_options(group.topic_options.get(topic, _NO_OPTIONS))}
    setter = status.group.filter_setters.get(topic) if status else None
    names_filter = not wanted.keys().isdisjoint(_NO_FILTER)
    if setter == "operator" or (setter == "consumer" and names_filter):
        # The files decide the whole filter, so that a reverted line stops skipping messages.
        wanted = _NO_FILTER | wanted
    changed = differing(wanted, current)
    _check_backoff(plan, f"group {name} on {topic}", (current or {}) | wanted)
    changes = changes_of(GROUP_TOPIC_OPTIONS, changed, current, _FILTER_RISKS if current else None)
    if setter == "consumer" and names_filter and changed.keys().isdisjoint(_NO_FILTER):
        # The same filter must be set again, or it would end when it is removed from the consumer's code.
        changed |= {part: wanted[part] for part in _NO_FILTER}
        changes.append(Change("filter", "a consumer's", "the file's", None))
    if changed or not is_held:
        # An override that is given no lease follows the group's, so one that is equal today must be sent too.
        sent = {**changed, **_retry_settings(wanted), "topic": topic}
        change = partial(run.writer.change_group, name, sent, create=True)
        plan.steps.append(Step(Phase.GROUPS, "update" if is_held else "create", "group", name, changes, change, topic))


def _plan_filter_removal(run: Run, plan: Plan, status: GroupOutline, topic: str) -> None:
    name = status.group.name
    current = _current_options(status.group.topic_options[topic])
    changes = changes_of(GROUP_TOPIC_OPTIONS, differing(_NO_FILTER, current), current, _FILTER_RISKS)
    change = partial(run.writer.change_group, name, {**_NO_FILTER, "topic": topic}, create=False)
    plan.steps.append(Step(Phase.GROUPS, "update", "group", name, changes, change, topic))


def _check_backoff(plan: Plan, title: str, settings: Settings) -> None:
    if settings.get("backoff_ms_min", 0) > settings.get("backoff_ms_max", math.inf):
        plan.refusals.append(f"{title}: backoff-min would be above backoff-max.")


def _plan_departure(run: Run, plan: Plan, name: str, topic: str) -> None:
    with plan.trying(f"group {name} cannot leave {topic}", f"Keep {topic} among the group's topics in the files"):
        found = run.reader.leave_topic(name, topic, dry_run=True)
        risk = f"gives up {counted(found.unread, 'unread message')} and {counted(found.dead_letters, 'dead letter')}"
        leave = partial(run.writer.leave_topic, name, topic)
        changes = [Change("topic", topic, None, risk)]
        plan.steps.append(Step(Phase.REVOCATIONS, "remove", "group", name, changes, leave, topic))


def _warn_of_override(plan: Plan, status: GroupOutline, topic: str, wanted: Settings) -> None:
    name = status.group.name
    override = {**settings_item(status.group.topic_settings[topic])}
    if hidden := changes_of(GROUP_OPTIONS, differing(_retry_settings(wanted), override), override):
        values = ", ".join(f"{each.setting} is {each.old}, not {each.new}" for each in hidden)
        plan.warnings.append(
            f"Group {name} has an override on {topic}, as a consumer's `retry=` creates: {values}. Remove it from the "
            f"consumer, and run `tallymq group update {name} --topic {topic} --remove-override`."
        )
