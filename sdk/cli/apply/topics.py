"""Plans the topics."""

import math
from functools import partial
from graphlib import CycleError, TopologicalSorter

from tallymq._base.topics import topic_request
from tallymq._shared.slips import slips_of
from tallymq._shared.topic_changes import ENDS_DEFAULT_RETENTION
from tallymq.admin import Topic
from tallymq.cli.apply.files import TOPIC_OPTIONS, Settings
from tallymq.cli.apply.leftovers import leftovers_of_topic
from tallymq.cli.apply.plan import Change, Phase, Plan, Step, changes_of, differing
from tallymq.cli.command import Run
from tallymq.cli.printer import item_of, renamed
from tallymq.cli.progress import tracking
from tallymq.cli.values import length, show_duration
from tallymq.exceptions import TallyError

_DELETES = "deletes messages"
_RISKS_OF_LESS = {"retention": _DELETES, "retention_bytes": _DELETES, "dedup_window": "a late retry is stored twice"}
_ONLY_AT_CREATION = ("spread", "beside")
_FIXED = ("order", "priority")


def plan_topics(run: Run, plan: Plan, declared: dict[str, Settings]) -> None:
    """Add the steps that create or change topics."""
    found = {each.name: each for each in run.reader.list_topics()}
    plan.note_names("topic", declared, found)
    missing = {name: wanted for name, wanted in declared.items() if name not in found}
    anchors = {name: missing.keys() & {wanted.get("beside")} for name, wanted in missing.items()}
    try:
        for name in TopologicalSorter(anchors).static_order():
            _plan_creation(run, plan, name, declared[name])
    except CycleError as error:
        plan.refusals.append(f"topics cannot all be beside each other: {', '.join(error.args[1])}.")
    with tracking(run.printer, "Comparing the topics", declared.items()) as tracked:
        for name, wanted in tracked:
            plan.warnings += slips_of(f"Topic {name}", wanted)
            if name in found:
                _plan_update(run, plan, found[name], wanted)
    for name, topic in found.items():
        plan.add_leftovers("topic", name, [name], leftovers_of_topic(topic, declared.get(name, {})))


def _arguments(settings: Settings) -> Settings:
    """Return settings as `tally.admin` takes them."""
    return settings | {name: length(settings[name]) for name in settings.keys() & {"retention", "dedup_window"}}


def _plan_creation(run: Run, plan: Plan, name: str, wanted: Settings) -> None:
    arguments = _arguments(wanted)
    max_rate = arguments.pop("max_rate", 0)
    topic_class = arguments.pop("topic_class", "normal")
    arguments["order"] = "key" if wanted.get("order") == "key" else None
    arguments["retention_bytes"] = wanted.get("retention_bytes") or None
    try:
        topic_request(name, **arguments)
    except TallyError as error:
        plan.refusals.append(f"topic {name}: {error.message}")
    if wanted.get("beside", name) not in plan.known["topic"]:
        plan.refusals.append(f"topic {name} is to be beside {wanted['beside']}, which nothing declares.")

    def create() -> None:
        run.writer.create_topic(name, topic_class=topic_class, **arguments)
        if max_rate:
            run.writer.update_topic(name, max_rate=max_rate)

    plan.steps.append(Step(Phase.TOPICS, "create", "topic", name, changes_of(TOPIC_OPTIONS, wanted, None), create))


def _becomes_explicit(run: Run, plan: Plan, topic: Topic) -> bool:
    """Return whether it changes a topic to state the retention that it has. During an upgrade it does not."""
    if topic.has_default_retention and not topic.deleting:
        with plan.trying(f"topic {topic.name}"):
            updated = run.reader.update_topic(topic.name, retention=topic.retention, dry_run=True)
            return not updated.has_default_retention
    return False


def _plan_update(run: Run, plan: Plan, topic: Topic, wanted: Settings) -> None:
    current = renamed(item_of(topic), queue_count="queues", retention_ms="retention", dedup_window_ms="dedup_window")
    current["order"] = topic.order or "none"
    current["retention_bytes"] = topic.retention_bytes or 0
    current["max_rate"] = topic.max_rate or 0
    changed = differing({name: value for name, value in wanted.items() if name not in _ONLY_AT_CREATION}, current)
    if changed.get("queues", math.inf) < topic.queue_count:
        del changed["queues"]
    states_default = "retention" in wanted and "retention" not in changed and _becomes_explicit(run, plan, topic)
    if states_default:
        changed["retention"] = wanted["retention"]
    if topic.deleting:
        plan.refusals.append(f"topic {topic.name} is being deleted. Apply the file again when it is gone.")
    elif fixed := changes_of(TOPIC_OPTIONS, {name: changed[name] for name in _FIXED if name in changed}, current):
        plan.refusals += [f"topic {topic.name}: {each}, which cannot change. Declare a new topic." for each in fixed]
    elif changed:
        with plan.trying(f"topic {topic.name}"):
            run.reader.update_topic(topic.name, dry_run=True, **_arguments(changed))
        # 0 stands for no limit.
        risks = {
            name: risk
            for name, risk in _RISKS_OF_LESS.items()
            if (changed.get(name) or math.inf) < (current[name] or math.inf)
        }
        if "retention" in changed and topic.has_default_retention and not topic.retention_bytes:
            plan.warnings.append(f"Topic {topic.name}: {ENDS_DEFAULT_RETENTION}")
        changes = changes_of(TOPIC_OPTIONS, changed, current, risks)
        if states_default:
            explicit = Change("retention", "the default", show_duration(wanted["retention"]))
            changes = [explicit if each.setting == explicit.setting else each for each in changes]
        update = partial(run.writer.update_topic, topic.name, **_arguments(changed))
        plan.steps.append(Step(Phase.TOPICS, "update", "topic", topic.name, changes, update))
