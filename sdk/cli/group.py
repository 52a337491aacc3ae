"""`tallymq group`: create, update, pause, resume, reset, list, show, delete, dead-letters."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from tallymq._base.formats import size_text
from tallymq._cluster.lag import in_seconds, lag_item, with_drain_text
from tallymq._transport.attempts import ACTS_AGAIN
from tallymq.cli.command import PAGE, Group, Run, confirm, delete_each, names_to_delete, pass_run, yes_option
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, PartlyDone
from tallymq.cli.group_options import FILTER_COLUMNS, OPTION_COLUMNS, group_flags, options_item, update_request
from tallymq.cli.group_reset import RESET_COLUMNS, reset, reset_item
from tallymq.cli.printer import Column, Item, item_of
from tallymq.cli.values import show_duration, valid_text
from tallymq.proto import admin_pb2 as admin
from tallymq.proto.lag import queue_lag


def group_item(group: admin.Group) -> Item:
    """Return a consumer group as `-o json` prints it, without its queues."""
    return {"name": group.name, **settings_item(group.settings)}


def settings_item(settings: admin.GroupSettings) -> Item:
    """Return a group's settings as `-o json` prints them."""
    return {
        "attempts_max": settings.attempts_max,
        "lease_ms": settings.lease_ms,
        "backoff_ms_min": settings.backoff_ms_min,
        "backoff_ms_max": settings.backoff_ms_max,
    }


def group_queue_item(place: admin.GroupQueue) -> Item:
    """Return a group's position on a queue as `-o json` prints it."""
    return {
        "topic": place.topic,
        "queue": place.queue,
        "floor_offset": place.floor_offset,
        "next_offset": place.next_offset,
        "end_offset": place.end_offset,
        "lag": queue_lag(place),
        "leased": place.leased,
        "waiting": place.waiting,
        "behind": place.behind,
        "dead_letters": place.dead_letters,
    }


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
    Column("LAG SIZE", "lag_bytes", lambda size: size_text(size) if isinstance(size, int) else "-", right=True),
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
    Column("REASON", "reason"),
)

DELETED_COLUMNS = (
    Column("TOPIC", "topic"),
    Column("QUEUE", "queue", right=True),
    Column("DELETED", "deleted", right=True),
    Column("LEFT", "left", right=True),
)

COUNT_ONLY = 1
"""A cutoff time before every dead letter: nothing is deleted, and the reply has the count."""

group = Group("group", help="Consumer groups: their settings, positions and dead letters.")
group.add_command(reset)


@group.command(examples=("tallymq group create reports --attempts 5 --expire-after 7d",))
@click.argument("name", type=valid_text)
@group_flags
@pass_run
def create(run: Run, /, name: str, **flags: Any) -> None:  # noqa: ANN401 - from click
    """Create the group NAME. If it exists, change what is given.

    A consumer also creates its group on first use. The group gets its position on a topic from its first consumer.
    """
    _update(run, update_request(name, flags, create=True))


@group.command(
    examples=(
        "tallymq group update accounting --attempts 100 --backoff-max 1h --topic transfers",
        "tallymq group update billing --topic orders --tags 'paid || refunded' --where 'amount > 100'",
        "tallymq group update reports --expire-after never",
        "tallymq group update reports --max-rate 500",
    )
)
@click.argument("name", type=valid_text)
@group_flags
@pass_run
def update(run: Run, /, name: str, **flags: Any) -> None:  # noqa: ANN401 - from click
    """Change the settings and options of the group NAME that are given."""
    request = update_request(name, flags, create=False)
    if not request.settings.ListFields() and not request.options.ListFields():
        raise click.UsageError("Give at least one setting or option to change.")
    _update(run, request)


@group.command(examples=("tallymq group pause accounting", "tallymq group pause accounting --topic transfers"))
@click.argument("name", type=valid_text)
@click.option("--topic", type=valid_text, metavar="NAME", help="On this topic only.")
@pass_run
def pause(run: Run, name: str, topic: str | None) -> None:
    """Stop deliveries to the group NAME. Its consumers stay connected and finish what they have."""
    _update(run, update_request(name, {"topic": topic, "paused": True}, create=False))


@group.command(examples=("tallymq group resume accounting",))
@click.argument("name", type=valid_text)
@click.option("--topic", type=valid_text, metavar="NAME", help="End the pause on this topic.")
@pass_run
def resume(run: Run, name: str, topic: str | None) -> None:
    """Resume deliveries to the group NAME. A pause on one topic is ended separately, with --topic."""
    _update(run, update_request(name, {"topic": topic, "paused": False}, create=False))


def _update(run: Run, request: admin.UpdateGroupRequest) -> None:
    reply = run.writer.call(request, admin.UpdateGroupReply)
    if reply.missing_shards:
        run.printer.say(f"Shard {', '.join(map(str, reply.missing_shards))} gets the change once it has a leader.")
    run.printer.one({**group_item(reply.group), **_options_items(reply.group)}, (*GROUP_COLUMNS, *OPTION_COLUMNS))
    _print_topic_options(run, reply.group)


def _options_items(found: admin.Group) -> Item:
    return {**options_item(found.options), "topic_options": _topic_options(found)}


def _topic_options(found: admin.Group) -> list[Item]:
    return [{"topic": each.topic, **options_item(each.options)} for each in found.topic_options]


def _print_topic_options(run: Run, found: admin.Group) -> None:
    columns = [column for column in OPTION_COLUMNS if column.key != "expires_after_ms"]
    run.printer.section(_topic_options(found), (Column("OPTIONS FOR", "topic"), *columns, *FILTER_COLUMNS))


@group.command("list", examples=("tallymq group list",))
@pass_run
def list_(run: Run) -> None:
    """List all consumer groups.

    The lag is that of the last periodic scan, and is shown for the 100 oldest backlogs. `group show` measures it now.
    """
    groups = run.reader.all_by_name(admin.ListGroupsRequest(limit=PAGE), admin.ListGroupsReply, "groups")
    items: list[Item] = [{**group_item(found), **lag_item(found.lags)} for found in groups]
    if not run.printer.for_programs:
        items = [*map(with_drain_text, items)]
    run.printer.list(items, (*GROUP_COLUMNS, *LAG_COLUMNS), "No consumer groups.")


@group.command(examples=("tallymq group show accounting",))
@click.argument("name", type=valid_text)
@pass_run
def show(run: Run, name: str) -> None:
    """Show the group NAME, its settings, its lag and its position on each queue."""
    request = admin.GetGroupRequest(name=name)
    reply = run.reader.call(request, admin.GetGroupReply)
    run.say_missing(reply.missing_shards)
    found = reply.group
    item = {**group_item(found), **_options_items(found), "consumers": found.consumers}
    places = sorted(found.queues, key=lambda place: (place.topic, place.queue))
    queues = [group_queue_item(place) for place in places]
    by_topic = [{"topic": each.topic, **settings_item(each.settings)} for each in found.topic_settings]
    default = settings_item(found.default_settings if by_topic else found.settings)
    lags = [{"topic": lag.topic, **lag_item([lag])} for lag in found.lags]
    resets = [reset_item(each) for each in found.resets]
    if run.printer.for_programs:
        item |= {"resets": resets, "queues": queues, "lags": lags, "missing_shards": [*reply.missing_shards]}
        run.printer.one({**item, "topic_settings": by_topic, "default_settings": default}, ())
        return
    run.printer.lines(item, (*GROUP_COLUMNS, *OPTION_COLUMNS, Column("CONSUMERS HERE", "consumers")))
    _print_topic_options(run, found)
    run.printer.section(by_topic and [*by_topic, {"topic": "(other topics)", **default}], TOPIC_SETTINGS_COLUMNS)
    run.printer.section([*map(with_drain_text, lags)], (Column("LAG ON", "topic"), *LAG_COLUMNS))
    run.printer.section(queues, GROUP_QUEUE_COLUMNS)
    run.printer.section(resets, RESET_COLUMNS)


@group.command(examples=("tallymq group delete old-reports",))
@names_to_delete
def delete(run: Run, names: tuple[str, ...], yes: bool) -> None:
    """Delete groups, with their positions and dead letters.

    Messages are kept for a group until it reads them or is deleted. A group with connected consumers cannot be deleted;
    a consumer that connects later creates a new group of that name.
    """
    delete_each(
        run,
        names,
        lambda name: run.writer.call(admin.DeleteGroupRequest(name=name), admin.DeleteGroupReply),
        "Delete {}, its positions and its dead letters permanently?",
        yes=yes,
    )


@group.command("dead-letters", examples=("tallymq group dead-letters accounting transfers --limit 20",))
@click.argument("name", type=valid_text)
@click.argument("topic", type=valid_text)
@click.option("--limit", type=click.IntRange(1, 1000), help="How many to list at most.  [default: 100]")
@click.option("--delete", "deletes", is_flag=True, help="Delete them all instead of listing them.")
@yes_option
@pass_run
def dead_letters(run: Run, name: str, topic: str, limit: int | None, deletes: bool, yes: bool) -> None:
    """List the dead letters of the group NAME on TOPIC.

    They expire after 14 days, unless the nodes are configured otherwise, and use disk space until then. `--delete`
    removes them sooner.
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
    reply = run.reader.call(admin.GetGroupRequest(name=name), admin.GetGroupReply)
    counted: dict[int, admin.DeleteDeadLettersReply] = {}
    for queue in sorted(place.queue for place in reply.group.queues if place.topic == topic):
        # That node's replicas may be stale, so each shard's leader counts and gives the cutoff time. Dead letters that
        # arrive during the confirmation are later than that, and stay.
        request = admin.DeleteDeadLettersRequest(group=name, topic=topic, queue=queue, until_time_ms=COUNT_ONLY)
        found = run.reader.call(request, admin.DeleteDeadLettersReply)
        if found.left:
            counted[queue] = found
    if not counted:
        return False
    run.say_missing(reply.missing_shards)
    confirm(
        f"Delete {sum(found.left for found in counted.values()):,} dead letters of {name} on {topic} permanently?",
        yes=yes,
    )
    run.repeat_hint = ACTS_AGAIN
    items: dict[int, Item] = {}
    try:
        for queue, found in counted.items():
            until_ms = found.time_ms or reply.time_ms
            request = admin.DeleteDeadLettersRequest(group=name, topic=topic, queue=queue, until_time_ms=until_ms)
            for item in delete_from_queue(run, request):
                items[queue] = item
    except Failure as failure:
        if not any(item["deleted"] for item in items.values()):
            raise
        run.printer.failure(failure)
        raise PartlyDone(Exit.PARTLY_DONE, "Only some of the dead letters were deleted.") from failure
    finally:
        run.printer.list([*items.values()], DELETED_COLUMNS, "")
    if any(item["left"] for item in items.values()):
        run.printer.say("The rest were dead-lettered meanwhile, or follow one that was: review them and delete again.")
    return True


def delete_from_queue(run: Run, request: admin.DeleteDeadLettersRequest) -> Iterator[Item]:
    """Delete the dead letters of one queue in chunks, yielding the running count. Raises Failure."""
    deleted, more = 0, True
    while more:
        reply = run.writer.call(request, admin.DeleteDeadLettersReply)
        deleted, more = deleted + reply.deleted, reply.more
        yield {"topic": request.topic, "queue": request.queue, "deleted": deleted, "left": reply.left}
