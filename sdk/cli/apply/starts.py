"""Plans where groups begin on the topics that are new to them. Once a group has a position, its `start` is ignored."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import partial

from tallymq.cli.apply.files import Settings, Start
from tallymq.cli.apply.plan import Change, Phase, Plan, Step
from tallymq.cli.command import Run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.group_start import gains
from tallymq.proto.refusals import Error


@dataclass(frozen=True)
class Newcomer:
    """A group that has no position on one of its topics. With `is_held`, it was created for the topic before."""

    group: str
    topic: str
    settings: Settings
    """What the files say of the group on this topic."""
    is_held: bool

    @property
    def start(self) -> Start | None:
        """Where it starts, if the files say so."""
        start: Start | None = self.settings.get("start")
        return start

    @property
    def stated_filter(self) -> Settings:
        """The arguments of `start_group` for the filter in the files. There are none unless the files name one."""
        if self.settings.keys().isdisjoint(("tags", "where")):
            return {}
        # The files' `*` was read as an empty text, which would state nothing.
        return {"tags": self.settings.get("tags") or "*", "where": self.settings.get("where")}


def plan_starts(run: Run, plan: Plan, newcomers: Sequence[Newcomer], readers: Collection[tuple[str, str]]) -> None:
    """Add the steps that give groups their positions. The departures must have been planned.

    `readers` has each declared group with each topic on which it has a position.
    """
    departures = [(step.name, step.topic) for step in plan.steps if (step.action, step.kind) == ("remove", "group")]
    leavers = {topic: name for name, topic in departures if (name, topic) in readers}
    for each in newcomers:
        leaver = leavers.get(each.topic)
        if each.start is None:
            if leaver:
                _refuse_handover(plan, each, leaver)
        elif each.start.at:
            reset = partial(_start_at, run, each, each.start.at)
            change = Change("start-at", None, each.start.at)
            plan.steps.append(Step(Phase.STARTS, "update", "group", each.group, [change], reset, each.topic))
        elif each.topic not in plan.missing["topic"]:
            # On a cluster that was set up from these files, the other group may never have read the topic.
            may_be_unread = not leaver and (each.is_held or (each.start.like, each.topic) in departures)
            _plan_start_like(run, plan, each, each.start.like, may_be_unread=may_be_unread)


def _start_at(run: Run, newcomer: Newcomer, position: str) -> None:
    """Look again first, because a reset would move a group whose consumer has started since the plan."""
    status = run.reader.outline_group(newcomer.group)
    if newcomer.topic in status.started:
        raise Failure(Exit.REFUSED, "A consumer has chosen its start since the plan was made.", definite=True)
    if status.missing_shards:
        raise Failure(Exit.UNAVAILABLE, "A shard has no leader, so the group may have started.", definite=True)
    run.writer.reset_group(newcomer.group, newcomer.topic, to=position)


def _refuse_handover(plan: Plan, newcomer: Newcomer, leaver: str) -> None:
    name = newcomer.group
    topic = newcomer.topic
    plan.refusals.append(
        f"group {name} takes {topic}, which {leaver} gives up, and would get every retained message again. Say where "
        f'it starts, in [groups.{_key(name)}.topics.{_key(topic)}]: start-like = "{leaver}" if the handler moves, or '
        'start-at = "earliest" or "latest" if it does other work.'
    )


def _plan_start_like(run: Run, plan: Plan, newcomer: Newcomer, like: str, *, may_be_unread: bool) -> None:
    name = newcomer.group
    topic = newcomer.topic
    with plan.trying(f"group {name} cannot start on {topic} like {like}"):
        try:
            found = run.reader.start_group(name, topic, like=like, dry_run=True, **newcomer.stated_filter)
        except Failure as failure:
            if failure.name == Error.FILTER_CONFLICT:
                plan.refusals.append(
                    f"group {name} cannot start on {topic} like {like}: {failure.message} Give it tags or where "
                    f'in [groups.{_key(name)}.topics.{_key(topic)}], or tags = "*" if it has no filter.'
                )
                return
            if failure.name != Error.UNKNOWN_GROUP:
                raise
            finding = f"{name} is to start like {like}, which has no position on {topic}."
            if may_be_unread:
                plan.warnings.append(f"Group {finding} So its first consumer chooses where it starts.")
            else:
                plan.refusals.append(f"group {finding} Correct the name, or give it a start-at instead.")
            return
        change = Change("start-like", None, f"{like}, with {gains(found)}")
        start = partial(run.writer.start_group, name, topic, like=like, **newcomer.stated_filter)
        plan.steps.append(Step(Phase.STARTS, "update", "group", name, [change], start, topic))


def _key(name: str) -> str:
    """Return a name as TOML needs it in a table's heading."""
    return name if name.replace("-", "").replace("_", "").isalnum() else f'"{name}"'
