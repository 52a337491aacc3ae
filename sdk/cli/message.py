"""`tallymq message`: publish, get, find, trace, tail, consume."""

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from io import BufferedIOBase
from pathlib import Path
from typing import cast

import click
from click.core import ParameterSource

from tallymq._base.compression import plain_body
from tallymq._base.process_one import exit_on_sigterm
from tallymq._shared.message_search.advice import trace_step
from tallymq._transport.attempts import STORES_AGAIN
from tallymq.admin._publishing import Publisher
from tallymq.cli.command import Group, Run, pass_run
from tallymq.cli.consume import Consumption
from tallymq.cli.delayed import cancel, list_delayed
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, required
from tallymq.cli.printer import Column, Item, item_of, renamed, show
from tallymq.cli.publish import BATCH_BYTES_MAX, LinePublisher, publish_one
from tallymq.cli.record import delivery_items, show_body, show_headers, stored_item
from tallymq.cli.slips import warn_of_slips
from tallymq.cli.tail import Tail
from tallymq.cli.trace import trace
from tallymq.cli.values import duration, header, identity, moment, start_position, timeout, valid_text
from tallymq.types import SubscribeOptions

PUBLISHED_COLUMNS = (
    Column("MESSAGE", "message_id"),
    Column("TOPIC", "topic"),
    Column("QUEUE", "queue", right=True),
    Column("OFFSET", "offset", right=True),
)
MESSAGE_COLUMNS = (
    Column("MESSAGE", "message_id"),
    Column("STATE", "state"),
    Column("TOPIC", "topic"),
    Column("QUEUE", "queue"),
    Column("KEY", "key"),
    Column("TAG", "tag"),
    Column("SEARCH KEYS", "search_keys"),
    Column("HEADERS", "headers", show_headers),
    Column("PRIORITY", "priority"),
    Column("BORN", "born_time"),
)
TRACE_COLUMN = Column("GROUPS", "message_id", "see `tallymq message trace {}`".format)
POSITION_COLUMNS = (Column("OFFSET", "offset"), Column("VISIBLE", "visible_time"))

message = Group("message", help="Messages: publish, look up, watch and consume them.")
message.add_command(list_delayed)
message.add_command(cancel)
message.add_command(trace)


@message.command(
    examples=(
        "tallymq message publish greetings 'hello'",
        "tallymq message publish greetings --key li-lei --header kind=test --file body.json",
        "date | tallymq message publish greetings --tag clock",
        "tallymq message publish sales --request-id order-17 --file order.json",
        "tail -f app.log | tallymq message publish logs --lines",
    )
)
@click.argument("topic", type=valid_text)
@click.argument("body", required=False)
@click.option("--file", type=click.Path(exists=True, dir_okay=False, path_type=Path), help="Take the body from a file.")
@click.option("--lines", is_flag=True, help="Publish each line of standard input, or of --file, as a message.")
@click.option("--key", default="", help="Routing key: messages of one key go to one queue, in order.")
@click.option("--tag", type=valid_text, metavar="TEXT", default="", help="One label, which filters can select.")
@click.option(
    "--search-key", "search_keys", type=valid_text, metavar="TEXT", multiple=True, help="A search key; may be repeated."
)
@click.option(
    "--header", "headers", type=header, metavar="NAME=VALUE", multiple=True, help="A header; may be repeated."
)
@click.option("--priority", type=click.IntRange(0, 9), default=0, help="On a priority topic, 9 goes first.")
@click.option("--delay", type=duration, default="0", metavar="DURATION", help="Deliver not before this long.")
@click.option(
    "--request-id", type=valid_text, metavar="TEXT", help="Store the message once, however often this is repeated."
)
@pass_run
def publish(
    run: Run,
    topic: str,
    body: str | None,
    file: Path | None,
    lines: bool,
    key: str,
    tag: str,
    search_keys: tuple[str, ...],
    headers: tuple[tuple[str, bytes], ...],
    priority: int,
    delay: int,
    request_id: str | None,
) -> None:
    """Publish a message to TOPIC. The body is BODY, a file, or standard input.

    With --lines, each line that is not blank is a message. All go to one queue, in order, as the lines arrive.
    Under a rate limit or overload, the command slows down.
    """
    if body is not None and (lines or file is not None):
        raise click.UsageError(f"Give the body as BODY or with {'--lines' if lines else '--file'}, not both.")
    if request_id is not None and (lines or not request_id):
        raise click.UsageError("--request-id needs a value, and names one message: it does not go with --lines.")
    fields = {"tag": tag, "keys": search_keys, "headers": [{"name": name, "value": value} for name, value in headers]}
    key_bytes = key.encode("utf-8", "surrogateescape")
    publisher = Publisher(topic, delay, request_id or "", key=key_bytes, priority=priority, **fields)
    run.repeat_hint = "" if request_id else STORES_AGAIN
    if lines:
        with _input(run, file, "one message per line") as stream:
            LinePublisher(run, publisher).publish(stream.read1, str(file or "Standard input"))
        return
    if body is not None:
        content = body.encode("utf-8", "surrogateescape")
    else:
        with _input(run, file, "the body") as stream:
            content = stream.read(BATCH_BYTES_MAX + 1)
    item = renamed(item_of(publish_one(run, publisher, content, is_routed=bool(key or request_id))), id="message_id")
    columns = (*PUBLISHED_COLUMNS, Column("DUPLICATE", "duplicate")) if request_id else PUBLISHED_COLUMNS
    run.printer.one({column.key: item[column.key] for column in columns}, columns)


@contextmanager
def _input(run: Run, file: Path | None, what: str) -> Iterator[BufferedIOBase]:
    """Yield the file, or else standard input."""
    try:
        if file is not None:
            with file.open("rb") as stream:
                yield stream
            return
        if sys.stdin is None:
            raise click.UsageError("Standard input is closed.")
        if sys.stdin.isatty():
            run.printer.say(f"Type {what}; end with Ctrl-D.")
        yield cast("BufferedIOBase", sys.stdin.buffer)
    except BrokenPipeError:
        raise
    except OSError as error:
        raise Failure(Exit.FAILURE, f"The body cannot be read: {error.strerror}.", definite=True) from error


@message.command(
    examples=(
        "tallymq message get 5fca32b1908d4a7e0000000700000000",
        "tallymq message get 5fca32b1908d4a7e0000000700000000 --raw > body.bin",
        "tallymq message get transfers --queue 2 --offset 1500",
    )
)
@click.argument("which", type=valid_text, metavar="ID|TOPIC")
@click.option("--queue", type=click.IntRange(0, 1023), help="With --offset: the queue of TOPIC.")
@click.option("--offset", type=click.IntRange(0, 2**63 - 1), help="With --queue: the message's offset.")
@click.option("--raw", is_flag=True, help="Write the body only, byte for byte as it was published.")
@pass_run
def get(run: Run, which: str, queue: int | None, offset: int | None, raw: bool) -> None:
    """Show the message ID in any state, or the message at a position of TOPIC.

    Give the position with --queue and --offset, or as TOPIC/QUEUE@OFFSET, the way `tail` prints it. A message's content
    is shown only once it is visible to consumers.
    """
    if (queue is None) != (offset is None):
        raise click.UsageError("--queue and --offset go together.")
    if queue is None and (match := re.fullmatch(r"(.+)/([0-9]{1,4})@([0-9]{1,18})", which)):
        which, queue, offset = match[1], int(match[2]), int(match[3])
    if queue is not None and offset is not None:
        deliveries = run.reader.read_queue(which, queue, 1, offset).deliveries
        if not deliveries or deliveries[0].first_offset != offset:
            hint = f"`tallymq topic show {which}` lists the offsets that are stored."
            raise Failure(Exit.NOT_FOUND, f"{which}/{queue} has no message at offset {offset}.", hint=hint)
        record, is_shown = deliveries[0].records.records[0], True
        item: Item = {**delivery_items(deliveries[0])[0], "state": "visible", "transaction": None}
    else:
        message_id = identity(which)
        found = run.reader.read_message(message_id)
        record, is_shown, item = found.record, found.HasField("record"), stored_item(message_id, found)
    if raw:
        if not is_shown:
            raise Failure(Exit.REFUSED, f"The message is {item['state']}; its body is not shown.")
        run.printer.raw(plain_body(record))
        return
    run.printer.one(item, (*MESSAGE_COLUMNS, *(() if offset is None else POSITION_COLUMNS), TRACE_COLUMN))
    if not run.printer.for_programs:
        run.printer.heading("")
        run.printer.heading(show_body(item) if is_shown else f"<not shown: {item['state']}>")


@message.command(
    examples=(
        "tallymq message tail transfers",
        "tallymq message tail transfers -n 0 -f",
        "tallymq message tail transfers --queue 2 -n 100 -o json",
        "tallymq message tail transfers --since '10m ago' -f",
    )
)
@click.argument("topic", type=valid_text)
@click.option(
    "-n", "--lines", type=click.IntRange(0, 100_000), default=10, show_default=True, help="How many to begin with."
)
@click.option("-f", "--follow", is_flag=True, help="Go on as messages come, until Ctrl-C.")
@click.option("--queue", type=click.IntRange(0, 1023), help="Only this queue.")
@click.option("--since", type=moment, metavar="TIME", help="Begin with all messages from this time on, such as 2h.")
@pass_run
def tail(run: Run, topic: str, lines: int, follow: bool, queue: int | None, since: int | None) -> None:
    """Print the last messages of TOPIC, without taking them from any consumer.

    With `-o json` every message is an object on a line of its own.
    """
    required(topic, writes=False)
    if since and click.get_current_context().get_parameter_source("lines") is not ParameterSource.DEFAULT:
        raise click.UsageError("Give --since or --lines, not both.")
    if follow:
        exit_on_sigterm()
    watched = Tail(run, topic, queue)
    if since:
        watched.show_since(since)
    else:
        watched.show_last(lines)
    if follow:
        watched.follow()


@message.command(examples=("tallymq message find transfers --key order-17 --since 1d",))
@click.argument("topic", type=valid_text)
@click.option("--key", type=valid_text, metavar="TEXT", required=True, help="A key, search key or RocketMQ id.")
@click.option("--since", type=moment, metavar="TIME", help="Look only at messages from this time on, such as 2h.")
@click.option("--queue", type=click.IntRange(0, 1023), help="Only this queue.")
@click.option("--limit", type=click.IntRange(min=1), default=100, show_default=True, help="Stop after this many.")
@pass_run
def find(run: Run, topic: str, key: str, since: int | None, queue: int | None, limit: int) -> None:
    """Print the visible messages of TOPIC that have a key, oldest first, and name those that are not visible yet.

    There is no index: the nodes read every stored message from --since on, so give it for a large topic.
    """
    required(topic, writes=False)
    if not key:
        raise click.UsageError("--key is empty.")
    # These come first, so that a message that becomes visible meanwhile is not missed.
    pending, unchecked = run.reader.find_pending(topic, key, limit)
    found = Tail(run, topic, queue).show_since(since or 0, key, limit)
    for each in pending:
        if queue in (None, each.queue):
            run.printer.say(f"Message {each.message_id} has that key, and is {each.state.replace('_', ' ')}.")
    for line in unchecked:
        run.printer.say(f"Not checked for messages that are not visible yet: {show(line)}")
    if found and not run.printer.for_programs:
        run.printer.say(show(" ".join(trace_step("To see what each group has done:", key, "--topic", topic))))
    if found == limit:
        run.printer.say(f"Stopped at --limit {limit}; there may be more.")
    elif not found:
        run.printer.say("Found no visible message with that key. `tallymq message trace` looks further.")


@message.command(
    examples=(
        "tallymq message consume transfers --group audit",
        "tallymq message consume transfers --group audit --count 100 --idle-timeout 5s -o json",
        "tallymq message consume orders --group billing --tags 'paid || refunded'",
        "tallymq message consume orders --broadcast --where 'amount > 100'",
    )
)
@click.argument("topic", type=valid_text)
@click.option("--group", type=valid_text, metavar="NAME", help="The consumer group; created if new.")
@click.option("--broadcast", is_flag=True, help="Instead of --group: get every new message, and leave nothing behind.")
@click.option("--tags", type=valid_text, metavar="TAGS", help="Only these tags: `a || b`, or `*` for any.")
@click.option("--where", type=valid_text, metavar="SQL", help="Only messages whose headers meet this condition.")
@click.option("-n", "--count", type=click.IntRange(min=1), help="Stop after this many messages.")
@click.option("--idle-timeout", type=timeout, metavar="DURATION", help="Stop once no message has come for this long.")
@click.option(
    "--start-at",
    type=start_position,
    metavar="earliest|latest|TIME",
    help="Where a new group starts (default: earliest), or a broadcast (default: latest).",
)
@click.option("--raw", is_flag=True, help="Write each body byte for byte, followed by a newline.")
@pass_run
def consume(
    run: Run,
    topic: str,
    group: str | None,
    broadcast: bool,
    tags: str | None,
    where: str | None,
    count: int | None,
    idle_timeout: int | None,
    start_at: str | datetime | None,
    raw: bool,
) -> None:
    """Print and acknowledge the messages of TOPIC as a member of a consumer group, until Ctrl-C.

    Each message is one line: its body, or an object with `-o json`. It is acknowledged after its line is written, and
    the group does not get it again. To look without consuming, use `tallymq message tail`.

    With --group, --tags and --where replace the group's filter: what does not match is skipped for the whole group.
    """
    if broadcast == (group is not None):
        raise click.UsageError("Give either --group or --broadcast.")
    options = SubscribeOptions(start_at=start_at, tags=tags, where=where, broadcast=broadcast)
    warn_of_slips(run.printer, f"Group {group} on {topic}" if group else f"Topic {topic}", {"tags": tags})
    idle_s = idle_timeout / 1000 if idle_timeout else None
    Consumption(run, raw=raw).consume(topic, group or "", options, count, idle_s)
