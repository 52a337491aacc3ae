"""`tallymq group leave`: take a group off one of its topics."""

from typing import NamedTuple

import click

from tallymq._base.formats import counted
from tallymq._shared.deletions import departure_impact
from tallymq._shared.impacts import Impact
from tallymq.admin import Departure
from tallymq.cli.command import Command, Run, pass_run, yes_option
from tallymq.cli.failure import required
from tallymq.cli.plan import confirm_plan
from tallymq.cli.printer import item_of
from tallymq.cli.values import valid_text

ON_RETURN = (
    "If the group reads the topic again, it starts like a new group: at the oldest message that is left, unless its "
    "consumer asks for another start. It then gets the unread messages and former dead letters that the topic still "
    "has. An inbox still skips what it has applied."
)


@click.command(cls=Command, examples=("tallymq group leave shop clicks --dry-run", "tallymq group leave shop clicks"))
@click.argument("name", type=valid_text)
@click.argument("topic", type=valid_text)
@click.option("--dry-run", is_flag=True, help="Count what the group would give up, and change nothing.")
@yes_option
@pass_run
def leave(run: Run, name: str, topic: str, dry_run: bool, yes: bool) -> None:
    """Take the group NAME off TOPIC, so that the topic's retention no longer waits for it.

    This deletes the group's positions, dead letters, override and options on TOPIC. Its other topics are not affected,
    and their consumers may keep running. It is refused while a consumer or poller of the group reads TOPIC.

    The messages stay in TOPIC until its retention deletes them. A group that returns before then can get them again,
    also those that were dead letters. If mirrors follow the group, run this at every site.
    """
    for each in (name, topic):
        required(each, writes=yes and not dry_run)
    if dry_run or not yes:
        plan = run.reader.leave_topic(name, topic, dry_run=True)
        if dry_run or not plan.was_member:
            _print(run, plan, dry_run=dry_run)
            return
        run.printer.say(ON_RETURN)
        confirm_plan(run, _Plan(plan), _question, lambda _: _Plan(run.reader.leave_topic(name, topic, dry_run=True)))
    done = run.writer.leave_topic(name, topic)
    _print(run, done, dry_run=False)
    if yes and done.was_member:
        run.printer.say(ON_RETURN)


class _Plan(NamedTuple):
    departure: Departure

    @property
    def impact(self) -> Impact:
        return departure_impact(self.departure.unread, self.departure.dead_letters)


def _question(plan: _Plan) -> str:
    departure = plan.departure
    return f"Let {departure.group} leave {departure.topic}, and give up {_losses(departure)}?"


def _losses(departure: Departure) -> str:
    return f"{counted(departure.unread, 'unread message')} and {counted(departure.dead_letters, 'dead letter')}"


def _print(run: Run, departure: Departure, *, dry_run: bool) -> None:
    group = departure.group
    topic = departure.topic
    if run.printer.for_programs:
        run.printer.one({**item_of(departure), "dry_run": dry_run}, ())
    elif not departure.was_member:
        run.printer.heading(f"{group} has nothing on {topic}. `tallymq group show {group}` lists its topics.")
    elif dry_run:
        run.printer.heading(f"{group} would leave {topic}, and give up {_losses(departure)}.")
        run.printer.say(ON_RETURN)
    else:
        run.printer.heading(f"{group} has left {topic}, and given up {_losses(departure)}.")
