"""`tallymq group`: the commands for consumer groups. The larger ones have their own modules."""

from dataclasses import replace
from functools import partial
from typing import Any

import click

from tallymq._shared.cluster.lag import in_seconds, with_drain_text
from tallymq._shared.group_changes import other_pauses
from tallymq._transport.attempts import ACTS_AGAIN
from tallymq.admin import DeadLetterTrim, GroupSettings, GroupStatus
from tallymq.cli.command import Group, Run, confirm, names_to_delete, pass_run, yes_option
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, PartlyDone, required
from tallymq.cli.group_leave import leave
from tallymq.cli.group_move import move
from tallymq.cli.group_options import FILTER_COLUMNS, OPTION_COLUMNS, group_flags, options_item
from tallymq.cli.group_reset import RESET_COLUMNS, reset, reset_item
from tallymq.cli.group_start import start
from tallymq.cli.group_unfinished import print_oldest, retry, unfinished
from tallymq.cli.plan import delete_as_planned
from tallymq.cli.printer import Column, Item, item_of, renamed
from tallymq.cli.slips import warn_of_slips
from tallymq.cli.values import show_duration, show_size, valid_text
from tallymq.proto.refusals import Error


def group_item(found: GroupStatus) -> Item:
    """Return a consumer group as `-o json` prints it, without its queues."""
    return {"name": found.group.name, **settings_item(found.settings or found.group.settings)}


def settings_item(settings: GroupSettings) -> Item:
    """Return a group's settings as `-o json` prints them."""
    return renamed(item_of(settings), backoff_min_ms="backoff_ms_min", backoff_max_ms="backoff_ms_max")


_LAG_KEYS = {"messages": "lag", "size_bytes": "lag_bytes", "age_ms": "lag_ms", "time_to_drain_ms": "drain_ms"}
GROUP_COLUMNS = (
    Column("NAME", "name"),
    Column("ATTEMPTS", "attempts_max", right=True),
    Column("LEASE", "lease_ms", show_duration, right=True),
    Column("BACK-OFF FROM", "backoff_ms_min", show_duration, right=True),
    Column("BACK-OFF TO", "backoff_ms_max", show_duration, right=True),
)
TOPIC_SETTINGS_COLUMNS = (Column("SETTINGS FOR", "topic"), *GROUP_COLUMNS[1:])
LAG_COLUMNS = (
    Column("LAG", "lag", right=True),
    Column("LAG SIZE", "lag_bytes", show_size, right=True),
    Column("OLDEST", "lag_ms", lambda age_ms: in_seconds(age_ms) if isinstance(age_ms, int) else "-", right=True),
    Column("DRAINS IN", "drain_text", right=True),
)
GROUP_QUEUE_COLUMNS = (
    Column("TOPIC", "topic"),
    Column("QUEUE", "queue", right=True),
    Column("DONE BELOW", "floor_offset", right=True),
    Column("NEXT", "next_offset", right=True),
    Column("END", "end_offset", right=True),
    Column("LAG", "lag", right=True),
    Column("LEASED", "leased", right=True),
    Column("WAITING", "waiting", right=True),
    Column("BEHIND", "behind", right=True),
    Column("DEAD LETTERS", "dead_letters", right=True),
)
DEAD_LETTER_COLUMNS = (
    Column("TOPIC", "topic"),
    Column("QUEUE", "queue", right=True),
    Column("OFFSET", "offset", right=True),
    Column("ATTEMPTS", "attempts", right=True),
    Column("GIVEN UP", "time"),
    Column("OVERTAKEN", "overtaken"),
    Column("REASON", "reason"),
)

DELETED_COLUMNS = (
    Column("TOPIC", "topic"),
    Column("QUEUE", "queue", right=True),
    Column("DELETED", "deleted", right=True),
    Column("LEFT", "left", right=True),
)

group = Group("group", help="Consumer groups: their settings, positions and dead letters.")
group.add_command(reset)
group.add_command(start)
group.add_command(leave)
group.add_command(move)
group.add_command(unfinished)
group.add_command(retry)


@group.command(
    examples=(
        "tallymq group create bank-b --topic transfers",
        "tallymq group create reports --attempts 5 --expire-after 7d",
    )
)
@click.argument("name", type=valid_text)
@group_flags
@pass_run
def create(run: Run, /, name: str, **flags: Any) -> None:  # noqa: ANN401 - from click
    """Create the group NAME. If it exists, change what is given.

    With --topic, the group holds that topic's messages from now on, even beyond the retention. Its first consumer still
    chooses where to start. A consumer also creates its group on first use.
    """
    _update(run, name, flags, create=True)
    if flags["topic"] and _is_unknown_topic(run, flags["topic"]):
        run.printer.say(f"Topic {flags['topic']} does not exist yet. Check the spelling with `tallymq topic list`.")


def _is_unknown_topic(run: Run, topic: str) -> bool:
    try:
        run.reader.describe_topic(topic)
    except Failure as failure:
        # The group exists by now, so a failed lookup must not fail the command.
        return failure.name == Error.UNKNOWN_TOPIC
    return False


@group.command(
    examples=(
        "tallymq group update accounting --attempts 100 --backoff-max 1h --topic transfers",
        "tallymq group update billing --topic orders --tags 'paid || refunded' --where 'amount > 100'",
        "tallymq group update reports --expire-after never",
        "tallymq group update reports --max-rate 500",
        "tallymq group update accounting --topic transfers --remove-override",
    )
)
@click.argument("name", type=valid_text)
@group_flags
@click.option("--remove-override", is_flag=True, help="With --topic: use the group's attempts, lease and back-off.")
@pass_run
def update(run: Run, /, name: str, remove_override: bool, **flags: Any) -> None:  # noqa: ANN401 - from click
    """Change the settings and options of the group NAME that are given.

    With --topic, the attempts, lease and back-off become an override for that topic, as a consumer's `retry=` does.
    Later changes of the whole group do not apply there, until the override is removed.
    """
    has_changes = any(value is not None for flag, value in flags.items() if flag != "topic")
    if remove_override and (has_changes or not flags["topic"]):
        raise click.UsageError("--remove-override needs --topic, and no other setting or option.")
    if remove_override:
        _remove_override(run, name, flags["topic"])
    elif has_changes:
        _update(run, name, flags)
    else:
        raise click.UsageError("Give at least one setting or option to change.")


def _remove_override(run: Run, name: str, topic: str) -> None:
    before = run.reader.describe_group(required(name, writes=False))
    if topic in before.group.topic_settings:
        after = run.writer.remove_override(name, topic)
        run.printer.say(f"The override on {topic} is removed. A consumer with `retry=` creates it again at its start.")
    else:
        after = before.group
        run.printer.say(f"Group {name} has no override on {topic}.")
    _print_group(run, replace(before, group=after, settings=None))


@group.command(examples=("tallymq group pause accounting", "tallymq group pause accounting --topic transfers"))
@click.argument("name", type=valid_text)
@click.option("--topic", type=valid_text, metavar="NAME", help="On this topic only.")
@pass_run
def pause(run: Run, name: str, topic: str | None) -> None:
    """Stop deliveries to the group NAME. Its consumers stay connected and finish what they have."""
    _update(run, name, {"topic": topic, "paused": True})


@group.command(examples=("tallymq group resume accounting",))
@click.argument("name", type=valid_text)
@click.option("--topic", type=valid_text, metavar="NAME", help="End the pause on this topic.")
@pass_run
def resume(run: Run, name: str, topic: str | None) -> None:
    """Resume deliveries to the group NAME. A pause on one topic is ended separately, with --topic."""
    _update(run, name, {"topic": topic, "paused": False})


def _update(run: Run, name: str, flags: Item, *, create: bool = False) -> None:
    if not flags.get("topic") and (flags.get("tags") is not None or flags.get("where") is not None):
        raise click.UsageError("A filter applies to one topic: give --topic.")
    reply = run.writer.change_group(name, flags, create=create)
    warn_of_slips(run.printer, f"Group {name} on {flags['topic']}", flags)
    if flags.get("paused") is False:
        paused = [topic for topic, options in reply.group.topic_options.items() if options.paused]
        if others := other_pauses(str(flags.get("topic") or ""), paused, is_group_paused=reply.group.options.paused):
            run.printer.say(f"Warning: {others}")
    if reply.missing_shards:
        run.printer.say(f"Shard {', '.join(map(str, reply.missing_shards))} gets the change once it has a leader.")
    _print_group(run, reply)


def _print_group(run: Run, found: GroupStatus) -> None:
    item = {**group_item(found), **_options_items(found), "topic_settings": _topic_settings(found)}
    run.printer.one(item, (*GROUP_COLUMNS, *OPTION_COLUMNS))
    _print_topic_options(run, found)
    _print_topic_settings(run, found)


def _topic_settings(found: GroupStatus) -> list[Item]:
    return [{"topic": topic, **settings_item(each)} for topic, each in found.group.topic_settings.items()]


def _print_topic_settings(run: Run, found: GroupStatus) -> None:
    if overrides := _topic_settings(found):
        others = {"topic": "(other topics)", **settings_item(found.group.settings)}
        run.printer.section([*overrides, others], TOPIC_SETTINGS_COLUMNS)


def _options_items(found: GroupStatus) -> Item:
    return {
        **options_item(found.group.options),
        "topic_options": _topic_options(found),
        "held_topics": [*found.group.held_topics],
    }


def _topic_options(found: GroupStatus) -> list[Item]:
    return [{"topic": topic, **options_item(each)} for topic, each in found.group.topic_options.items()]


def _print_topic_options(run: Run, found: GroupStatus) -> None:
    columns = [column for column in OPTION_COLUMNS if column.key != "expires_after_ms"]
    run.printer.section(_topic_options(found), (Column("OPTIONS FOR", "topic"), *columns, *FILTER_COLUMNS))


@group.command("list", examples=("tallymq group list",))
@pass_run
def list_(run: Run) -> None:
    """List all consumer groups.

    The lag is that of the last periodic scan, and is shown for the 100 oldest backlogs. `group show` measures it now.
    """
    items: list[Item] = [{**group_item(found), **lag} for found, lag in run.reader.list_group_lags()]
    if not run.printer.for_programs:
        items = [*map(with_drain_text, items)]
    run.printer.list(items, (*GROUP_COLUMNS, *LAG_COLUMNS), "No consumer groups.")


@group.command(examples=("tallymq group show accounting",))
@click.argument("name", type=valid_text)
@pass_run
def show(run: Run, name: str) -> None:
    """Show the group NAME, its settings, its lag and its position on each queue."""
    required(name, writes=False)
    found = run.reader.describe_group(name)
    run.say_missing(found.missing_shards)
    item = {**group_item(found), **_options_items(found), "consumers": found.consumers}
    queues = [renamed(item_of(each, lag=each.lag), ack_offset="floor_offset") for each in found.queues]
    default = settings_item(found.group.settings)
    lags = [{"topic": topic, **renamed(item_of(lag), **_LAG_KEYS)} for topic, lag in found.lags.items()]
    resets = [reset_item(each) for each in found.resets]
    if run.printer.for_programs:
        item |= {"resets": resets, "queues": queues, "lags": lags, "missing_shards": [*found.missing_shards]}
        item["handler_conflicts"] = [item_of(each) for each in found.handler_conflicts]
        run.printer.one({**item, "topic_settings": _topic_settings(found), "default_settings": default}, ())
        return
    run.printer.lines(item, (*GROUP_COLUMNS, *OPTION_COLUMNS, Column("CONSUMERS HERE", "consumers")))
    _print_topic_options(run, found)
    _print_topic_settings(run, found)
    run.printer.section([*map(with_drain_text, lags)], (Column("LAG ON", "topic"), *LAG_COLUMNS))
    run.printer.section(queues, GROUP_QUEUE_COLUMNS)
    run.printer.section(resets, RESET_COLUMNS)
    if any(each.leased or each.waiting for each in found.queues):
        print_oldest(run, name)
    for conflict in found.handler_conflicts:
        run.printer.heading(f"\nwarning: {conflict.message}")


@group.command(examples=("tallymq group delete old-reports",))
@names_to_delete
def delete(run: Run, names: tuple[str, ...], yes: bool) -> None:
    """Delete groups, with their positions and dead letters.

    Messages are kept for a group until it reads them or is deleted. A group with consumers cannot be deleted; one that
    polls counts for 10 s, and while it has a lease. A consumer that connects later creates a new group of that name.
    To give up one topic, use `tallymq group leave`.

    This cluster's mirrors stop following the group. It stays at other sites until it is deleted there.
    """
    question = "Delete {}, its positions and its dead letters permanently?"

    def remove(name: str) -> None:
        run.writer.delete_group(required(name), missing_ok=False)

    delete_as_planned(run, names, lambda name: run.reader.plan_group_deletion(name), remove, question, yes=yes)


@group.command("dead-letters", examples=("tallymq group dead-letters accounting transfers --limit 20",))
@click.argument("name", type=valid_text)
@click.argument("topic", type=valid_text)
@click.option("--limit", type=click.IntRange(1, 1000), help="How many to list at most.  [default: 100]")
@click.option("--delete", "deletes", is_flag=True, help="Delete them all instead of listing them.")
@yes_option
@pass_run
def dead_letters(run: Run, name: str, topic: str, limit: int | None, deletes: bool, yes: bool) -> None:
    """List the dead letters of the group NAME on TOPIC.

    They use disk space until they expire, as the nodes are configured. `--delete` removes them sooner.
    """
    if deletes and limit is not None:
        raise click.UsageError("--delete deletes all dead letters: --limit does not apply.")
    if deletes and delete_dead_letters(run, name, topic, yes=yes):
        return
    reply = run.reader.locate_dead_letters(name, topic, limit=limit or 100)
    run.say_missing(reply.missing_shards)
    run.printer.list([*map(item_of, reply.dead_letters)], DEAD_LETTER_COLUMNS, "No dead letters.")


def delete_dead_letters(run: Run, name: str, topic: str, *, yes: bool) -> bool:
    """Delete a group's current dead letters on a topic and print the counts. Return False if there are none.

    Raises Failure, which says whether some were deleted.
    """
    required(name)
    counts, missing_shards = run.reader.count_dead_letters(name, topic)
    if not counts:
        return False
    run.say_missing(missing_shards)
    confirm(f"Delete {sum(count for _, count, _ in counts):,} dead letters of {name} on {topic} permanently?", yes=yes)
    run.repeat_hint = ACTS_AGAIN
    items: dict[int, Item] = {}

    def note(queue: int, done: DeadLetterTrim) -> None:
        items[queue] = {"topic": topic, "queue": queue, **item_of(done)}

    try:
        for queue, _, counted_at in counts:
            # Those that arrived during the confirmation stay.
            run.writer.trim_dead_letters(name, topic, queue, until=counted_at, progress=partial(note, queue))
    except Failure as failure:
        if not any(item["deleted"] for item in items.values()):
            raise
        failure.definite = False
        run.printer.failure(failure)
        raise PartlyDone(Exit.PARTLY_DONE, "Only some of the dead letters were deleted.") from failure
    finally:
        run.printer.list([*items.values()], DELETED_COLUMNS, "")
    if any(item["left"] for item in items.values()):
        run.printer.say("The rest were dead-lettered meanwhile, or follow one that was: review them and delete again.")
    return True
