"""`tallymq message list --delayed` and `tallymq message cancel`."""

import click

from tallymq._base.formats import time_text
from tallymq.cli.command import Command, Run, for_each, pass_run
from tallymq.cli.printer import Column, Item
from tallymq.cli.values import identity, place, valid_text

LISTED_MAX = 100_000
DELAYED_COLUMNS = (
    Column("MESSAGE", "message_id"),
    Column("QUEUE", "queue", right=True),
    Column("DELIVERY TIME", "delivery_time"),
)
CANCELLED_COLUMNS = (
    Column("CANCELLED", "message_id"),
    Column("TOPIC", "topic"),
    Column("DELIVERY TIME", "delivery_time"),
    Column("ALREADY CANCELLED", "already_cancelled"),
)


@click.command("list", cls=Command, examples=("tallymq message list reminders --delayed --limit 20",))
@click.argument("topic", type=valid_text)
@click.option("--delayed", is_flag=True, help="The messages that wait for their delivery time.  [required]")
@click.option("--limit", type=click.IntRange(1, LISTED_MAX), default=100, show_default=True, help="How many at most.")
@click.option("--after", type=place, default="", metavar="PLACE", help="Continue an earlier list.")
@pass_run
def list_delayed(run: Run, topic: str, delayed: bool, limit: int, after: bytes) -> None:
    """List the delayed messages of TOPIC, soonest first. `message get` shows the content of one."""
    if not delayed:
        raise click.UsageError("Pass --delayed. For visible messages, use `tallymq message tail`.")
    pages = run.reader.read_delayed(topic, after, limit)
    items = [
        {
            "message_id": each.message_id.hex(),
            "topic": topic,
            "queue": each.queue,
            "delivery_time": time_text(each.delivery_time_ms),
        }
        for page in pages
        for each in page.messages
    ]
    run.say_missing(sorted({shard for page in pages for shard in page.missing_shards}))
    run.printer.list(items, DELAYED_COLUMNS, "No delayed messages.")
    if pages[-1].next:
        run.printer.say(f"There are more: continue with --after {pages[-1].next.hex()}")


@click.command(cls=Command, examples=("tallymq message cancel 5fca32b1908d4a7e0000000700000000",))
@click.argument("message_ids", type=identity, nargs=-1, required=True, metavar="ID...")
@pass_run
def cancel(run: Run, message_ids: tuple[bytes, ...]) -> None:
    """Cancel delayed messages, so that they are never delivered. A repeat succeeds for a day."""

    def act(message_id: str) -> Item:
        reply = run.writer.cancel_delayed(bytes.fromhex(message_id))
        item = {"message_id": message_id, "topic": reply.topic, "delivery_time": time_text(reply.delivery_time_ms)}
        return {**item, "already_cancelled": reply.already_cancelled}

    for_each(run, [each.hex() for each in message_ids], act, CANCELLED_COLUMNS)
