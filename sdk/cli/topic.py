"""`tallymq topic`: create, update, list, show, delete."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable
from typing import Any, cast

import click

from tallymq._base.formats import show_rate, size_text
from tallymq._base.records import PRIORITY_MAX
from tallymq.admin.results import queue_count_of
from tallymq.cli.command import PAGE, Group, Run, confirm, delete_each, names_to_delete, pass_run, yes_option
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.printer import Column, Item
from tallymq.cli.values import duration, rate, show_duration, size, valid_text
from tallymq.proto import admin_pb2 as admin
from tallymq.proto.refusals import Error

QUEUES_DEFAULT = 4
"""What the service gives a topic that is created without --queues."""
_STATES = {admin.TOPIC_STATE_READY: "ready", admin.TOPIC_STATE_DELETING: "deleting"}
_ORDERS = {admin.TOPIC_ORDER_NONE: "none", admin.TOPIC_ORDER_KEY: "key"}
_CLASSES = {admin.TOPIC_CLASS_CRITICAL: "critical", admin.TOPIC_CLASS_NORMAL: "normal", admin.TOPIC_CLASS_BULK: "bulk"}
_CLASS_HELP = "An overloaded node sheds bulk topics first, normal ones only to protect critical ones."


def topic_item(topic: admin.Topic) -> Item:
    """Return a topic as `-o json` prints it, without its queues."""
    return {
        "name": topic.name,
        "id": topic.id,
        "state": _STATES.get(topic.state, "unknown"),
        "queue_count": queue_count_of(topic),
        "queue_shards": list(topic.queue_shards),
        "order": _ORDERS.get(topic.settings.order, "unknown"),
        "priority": topic.settings.priority,
        "retention_ms": topic.settings.retention_ms,
        "retention_bytes": topic.settings.retention_bytes or None,
        "dedup_window_ms": topic.settings.dedup_window_ms or None,
        "class": _CLASSES.get(topic.settings.topic_class, "unknown"),
        "max_rate": topic.settings.max_rate or None,
        "paused": topic.settings.paused,
    }


def queue_item(queue: admin.Queue) -> Item:
    """Return a queue as `-o json` prints it."""
    return {
        "queue": queue.queue,
        "shard": queue.shard,
        "leader": queue.leader or None,
        "first_offset": queue.first_offset,
        "next_offset": queue.next_offset,
        "in_doubt": queue.in_doubt,
        "delayed": queue.delayed,
        "held": queue.held,
        "record_bytes": queue.record_bytes,
    }


def _show_size(value: object) -> str:
    return size_text(value) if isinstance(value, int) else "no limit"


def _window(text: str) -> int:
    if not duration("1m") <= (window_ms := duration(text)) <= duration("7d"):
        raise click.BadParameter(f"{text!r} is not between 1m and 7d.")
    return window_ms


_OPTIONS: dict[str, tuple[str, Callable[[object], str]]] = {
    "queue_count": ("--queues", str),
    "order": ("--order", str),
    "priority": ("--priority", lambda value: "on" if value else "off"),
    "retention_ms": ("--retention", show_duration),
    "retention_bytes": ("--retention-bytes", _show_size),
    "dedup_window_ms": ("--dedup-window", show_duration),
    "class": ("--class", str),
    "max_rate": ("--max-rate", show_rate),
    "paused": ("--pause", lambda paused: "on" if paused else "off"),
}
TOPIC_COLUMNS = (
    Column("NAME", "name"),
    Column("ID", "id", right=True),
    Column("STATE", "state"),
    Column("QUEUES", "queue_count", right=True),
    Column("ORDER", "order"),
    Column("KEPT FOR", "retention_ms", show_duration, right=True),
    Column("KEPT PER QUEUE", "retention_bytes", _show_size, right=True),
)
LIMIT_COLUMNS = (Column("CLASS", "class"), Column("MAX RATE", "max_rate", show_rate), Column("PAUSED", "paused"))
QUEUE_COLUMNS = (
    Column("QUEUE", "queue", right=True),
    Column("SHARD", "shard", right=True),
    Column("LEADER", "leader"),
    Column("FIRST", "first_offset", right=True),
    Column("NEXT", "next_offset", right=True),
    Column("IN DOUBT", "in_doubt", right=True),
    Column("DELAYED", "delayed", right=True),
    Column("HELD", "held", right=True),
    Column("SIZE", "record_bytes", _show_size, right=True),
)
HOLDER_COLUMNS = (
    Column("GROUP", "group"),
    Column("BEHIND", "messages", right=True),
    Column("OLDEST", "age_ms", show_duration, right=True),
)

topic = Group("topic", help="Topics: what messages are published to, spread over queues.")


@topic.command(
    examples=(
        "tallymq topic create transfers",
        "tallymq topic create transfers --queues 8 --retention 30d --retention-bytes 10GiB",
        "tallymq topic create account-changes --order key",
        "tallymq topic create jobs --priority",
    )
)
@click.argument("name", type=valid_text)
@click.option(
    "--queues", type=click.IntRange(1, 1024), help="Number of queues.  [default: 4; with --priority, 1 per priority]"
)
@click.option("--retention", type=duration, metavar="DURATION", help="Keep messages at least this long.  [default: 7d]")
@click.option(
    "--retention-bytes", type=size, metavar="SIZE", help="Keep at most this much per queue.  [default: no limit]"
)
@click.option(
    "--order",
    type=click.Choice(["none", "key"]),
    default="none",
    help="key: messages of one key are delivered in the order they were prepared and published in, each once the one "
    "before it is done; every message must have a key. Chosen for good.  [default: none]",
)
@click.option(
    "--dedup-window", type=_window, metavar="DURATION", help="Remember request ids this long, 1m to 7d.  [default: 1h]"
)
@click.option(
    "--class", "topic_class", type=click.Choice([*_CLASSES.values()]), help=f"{_CLASS_HELP}  [default: normal]"
)
@click.option(
    "--priority",
    is_flag=True,
    help="Deliver messages with a higher priority (0 to 9) first. It cannot be changed later.",
)
@click.option("--spread", is_flag=True, help="Place the queues on different shards, for a load too heavy for one.")
@pass_run
def create(
    run: Run,
    name: str,
    queues: int | None,
    retention: int | None,
    retention_bytes: int | None,
    order: str,
    priority: bool,
    spread: bool,
    dedup_window: int | None,
    topic_class: str | None,
) -> None:
    """Make the topic NAME.

    An existing topic is never changed, so the command can be repeated. A different retention is reported on stderr;
    a different number of queues, order or priority is an error, unless queues were added since.
    """
    if retention == 0:
        raise click.UsageError("--retention must be greater than zero.")
    if priority and order == "key":
        raise click.UsageError("--priority cannot be combined with --order key.")
    chosen = admin.TOPIC_ORDER_KEY if order == "key" else admin.TOPIC_ORDER_NONE
    settings = admin.TopicSettings(
        retention_ms=retention or 0, retention_bytes=retention_bytes or 0, order=chosen, priority=priority
    )
    settings.dedup_window_ms = dedup_window or 0
    settings.topic_class = _class_number(topic_class or "normal")
    request = admin.CreateTopicRequest(name=name, queue_count=queues or 0, settings=settings, spread=spread)
    asked = {
        "queue_count": queues,
        "order": order,
        "priority": priority,
        "retention_ms": retention,
        "retention_bytes": retention_bytes,
    }
    asked["dedup_window_ms"] = dedup_window
    asked["class"] = topic_class
    try:
        reply = run.writer.call(request, admin.CreateTopicReply)
    except Failure as failure:
        if failure.name == Error.TOPIC_EXISTS:
            with contextlib.suppress(Failure):
                found = run.reader.call(admin.GetTopicRequest(name=name), admin.GetTopicReply).topic
                if differences := _differences(
                    found, {**asked, "queue_count": queues or (1 if priority else QUEUES_DEFAULT)}
                ):
                    failure.message = f"Topic {name} exists with other settings: {differences}."
        raise
    if dedup_window and not reply.topic.settings.dedup_window_ms:
        raise Failure(Exit.PARTLY_DONE, f"Topic {name} exists now, but the server is too old for --dedup-window.")
    # A server that knows classes always reports a window.
    if settings.topic_class and not reply.topic.settings.dedup_window_ms:
        raise Failure(Exit.PARTLY_DONE, f"Topic {name} exists now, but the server is too old for --class.")
    if priority and not reply.topic.settings.priority:
        raise Failure(Exit.PARTLY_DONE, f"Topic {name} exists now, but the server is too old for --priority.")
    if differences := _differences(reply.topic, asked):
        run.printer.say(f"Topic {name} already exists and was not changed: {differences}.")
    run.printer.one(topic_item(reply.topic), _columns(reply.topic))


def _columns(*topics: admin.Topic) -> tuple[Column, ...]:
    """Return the columns for these topics, with one for priorities if any of them has them."""
    return (
        *TOPIC_COLUMNS,
        *([Column("PRIORITY", "priority")] if any(each.settings.priority for each in topics) else ()),
    )


def _class_number(name: str) -> admin.TopicClass:
    return next(number for number, each in _CLASSES.items() if each == name)


def _differences(found: admin.Topic, asked: Item) -> str:
    """Describe the settings in which a topic differs from those asked for. None means that any value will do."""
    item, parts = topic_item(found), []
    for key, (option, show_value) in _OPTIONS.items():
        actual, wanted = item[key] or None, asked.get(key) or None
        if asked.get(key) is not None and actual != wanted:
            shown = show_value(actual), show_value(wanted)
            if shown[0] == shown[1]:
                # Rounding hid the difference.
                unit = "ms" if key.endswith("_ms") else " B"
                shown = f"{actual}{unit}", f"{wanted}{unit}"
            parts.append(f"{option} is {shown[0]}, not {shown[1]}")
    return "; ".join(parts)


@topic.command(
    examples=(
        "tallymq topic update transfers --retention 30d --retention-bytes 0",
        "tallymq topic update transfers --queues 8 --dry-run",
        "tallymq topic update clicks --class bulk --max-rate 5000",
        "tallymq topic update clicks --pause",
    )
)
@click.argument("name", type=valid_text)
@click.option(
    "--queues",
    "queue_count",
    type=click.IntRange(1, 1024),
    help="Grow to this many queues. A topic that is ordered by key grows by whole multiples.",
)
@click.option(
    "--retention", "retention_ms", type=duration, metavar="DURATION", help="Keep messages at least this long."
)
@click.option("--retention-bytes", type=size, metavar="SIZE", help="Keep at most this much per queue; 0 for no limit.")
@click.option(
    "--dedup-window", "dedup_window_ms", type=_window, metavar="DURATION", help="Remember request ids this long."
)
@click.option("--class", "topic_class", type=click.Choice([*_CLASSES.values()]), help=_CLASS_HELP)
@click.option("--max-rate", type=rate, metavar="N", help="Accept at most N messages per second, or `off`.")
@click.option("--pause/--resume", "paused", default=None, help="Reject new messages, or accept them again.")
@click.option("--dry-run", is_flag=True, help="Only show what would change.")
@yes_option
@pass_run
def update(run: Run, /, name: str, dry_run: bool, yes: bool, **fields: Any) -> None:  # noqa: ANN401 - of the request
    """Change the settings of the topic NAME that are given, and keep the others.

    It asks before a change that cannot be undone: a shorter retention deletes messages, and queues cannot be
    removed. Producers and consumers keep running.
    """
    given = {field: value for field, value in fields.items() if value is not None}
    if not given:
        raise click.UsageError("Give a setting to change.")
    if given.get("retention_ms") == 0:
        raise click.UsageError("--retention must be greater than zero.")
    if "topic_class" in given:
        given["topic_class"] = _class_number(given["topic_class"])
    request = admin.UpdateTopicRequest(name=name, dry_run=True, **given)
    reply = run.reader.call(request, admin.UpdateTopicReply)
    before, after = topic_item(reply.previous), topic_item(reply.topic)
    changes = [
        f"{option} from {show_value(before[key])} to {show_value(after[key])}"
        for key, (option, show_value) in _OPTIONS.items()
        if before[key] != after[key]
    ]
    if dry_run:
        run.printer.say(f"This would change {', '.join(changes) or 'nothing'}.")
    else:
        if warning := _warning(reply.previous, reply.topic):
            confirm(f"Change {', '.join(changes)}? {warning}", yes=yes)
        request.dry_run = False
        reply = run.writer.call(request, admin.UpdateTopicReply)
    run.printer.one(topic_item(reply.topic), (*_columns(reply.topic), *LIMIT_COLUMNS))


def _warning(before: admin.Topic, after: admin.Topic) -> str:
    """Return what cannot be undone about a change, if anything."""
    old, new = before.settings, after.settings
    warnings = ["Queues cannot be removed again."] if len(after.queue_shards) > len(before.queue_shards) else []
    if new.retention_ms < old.retention_ms or (new.retention_bytes or math.inf) < (old.retention_bytes or math.inf):
        warnings.append("Consumed messages beyond the new limit are deleted.")
    return " ".join(warnings)


@topic.command("list", examples=("tallymq topic list", "tallymq topic list -o json"))
@pass_run
def list_(run: Run) -> None:
    """List all topics."""
    topics = run.reader.all_by_name(admin.ListTopicsRequest(limit=PAGE), admin.ListTopicsReply, "topics")
    run.printer.list([topic_item(found) for found in topics], _columns(*topics), "No topics.")


@topic.command(examples=("tallymq topic show transfers",))
@click.argument("name", type=valid_text)
@pass_run
def show(run: Run, name: str) -> None:
    """Show the topic NAME, its queues, and the groups that hold back its retention."""
    request = admin.GetTopicRequest(name=name)
    reply = run.reader.call(request, admin.GetTopicReply)
    run.say_missing(reply.missing_shards)
    found = reply.topic
    item = topic_item(found)
    queues = [queue_item(queue) for queue in sorted(found.queues, key=lambda queue: queue.queue)]
    columns: tuple[Column, ...] = QUEUE_COLUMNS
    if found.settings.priority:
        columns = (columns[0], Column("PRIORITY", "priority", right=True), *columns[1:])
        queues = [{**each, "priority": cast("int", each["queue"]) % (PRIORITY_MAX + 1)} for each in queues]
    holders: list[Item] = [
        {"group": each.group, "messages": each.messages, "age_ms": each.age_ms} for each in reply.retention_holders
    ]
    if run.printer.for_programs:
        run.printer.one(
            {**item, "queues": queues, "retention_holders": holders, "missing_shards": [*reply.missing_shards]}, ()
        )
        return
    run.printer.lines(item, (*_columns(found), *LIMIT_COLUMNS))
    run.printer.heading("")
    run.printer.table(queues, columns)
    if holders:
        run.printer.heading("")
        run.printer.heading("Retention is held back by:")
        run.printer.table(holders, HOLDER_COLUMNS)


@topic.command(examples=("tallymq topic delete transfers", "tallymq topic delete old-1 old-2 --yes"))
@names_to_delete
def delete(run: Run, names: tuple[str, ...], yes: bool) -> None:
    """Delete topics and their messages, for ever.

    Refused while a transaction on the topic is in doubt.
    """
    delete_each(
        run,
        names,
        lambda name: run.writer.call(admin.DeleteTopicRequest(name=name), admin.DeleteTopicReply),
        "Delete {} and all messages in it permanently?",
        yes=yes,
    )
