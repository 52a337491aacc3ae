"""The application that credits the target database. It reads a `Job` from stdin and runs until stdin is closed.

Then it prints when each transfer reached it.
"""

import asyncio
import json
import sys
import threading
import time

import psycopg

from benchmarks.access import client_access
from benchmarks.transfers.job import CREDIT, Job
from tallymq import AsyncTally, Message, Tally

GROUP = "target"
RELAYED_AT_ONCE = 100
POLL_S = 0.01
arrivals: dict[int, float] = {}


def payee(body: str | bytes) -> int:
    """Record a transfer's arrival, and return the account to credit."""
    transfer = json.loads(body)
    arrivals.setdefault(transfer["number"], time.monotonic())
    return transfer["to"]


def consume(job: Job, stopped: threading.Event) -> None:
    """Handle messages on threads, singly or in batches."""

    def credit(message: Message, db: psycopg.Connection) -> None:
        db.execute(CREDIT, (payee(message.body),))

    def credit_all(messages: list[Message], db: psycopg.Connection) -> None:
        db.cursor().executemany(CREDIT, [(payee(message.body),) for message in messages])

    with Tally(job.url, inbox=job.target, **client_access()) as tally:
        if job.shape.batch:
            tally.consumer(job.topic, group=GROUP, batch=job.shape.batch, concurrency=1)(credit_all)
        elif job.shape.group_commit:
            tally.consumer(job.topic, group=GROUP, group_commit=job.shape.group_commit, concurrency=1)(credit)
        else:
            tally.consumer(job.topic, group=GROUP)(credit)
        tally.start()
        stopped.wait()


async def consume_async(job: Job, stopped: threading.Event) -> None:
    """Handle messages on an event loop."""
    async with AsyncTally(job.url, inbox=job.target, **client_access()) as tally:

        @tally.consumer(job.topic, group=GROUP)
        async def credit(message: Message, db: psycopg.AsyncConnection) -> None:
            await db.execute(CREDIT, (payee(message.body),))

        await tally.start()
        await asyncio.to_thread(stopped.wait)


def relay(job: Job, stopped: threading.Event) -> None:
    """Poll the outbox table. Each message, or each batch, is one transaction with inbox rows in the target."""
    oldest = "SELECT id, body FROM outbox ORDER BY id LIMIT %s FOR UPDATE SKIP LOCKED"
    with psycopg.connect(job.source) as source, psycopg.connect(job.target) as target:
        while not stopped.is_set():
            bodies = dict(source.execute(oldest, (job.shape.batch or RELAYED_AT_ONCE,)).fetchall())
            (relay_together if job.shape.batch else relay_singly)(target, bodies)
            source.execute("DELETE FROM outbox WHERE id = ANY(%s)", (list(bodies),))
            source.commit()
            if not bodies:
                stopped.wait(POLL_S)


def relay_singly(target: psycopg.Connection, bodies: dict[int, str]) -> None:
    """Credit each new message in its own transaction."""
    for number, body in bodies.items():
        if target.execute("INSERT INTO inbox VALUES (%s) ON CONFLICT DO NOTHING", (number,)).rowcount:
            target.execute(CREDIT, (payee(body),))
        target.commit()


def relay_together(target: psycopg.Connection, bodies: dict[int, str]) -> None:
    """Credit all new messages in one transaction."""
    if bodies:
        insert = "INSERT INTO inbox SELECT unnest(%s::bigint[]) ON CONFLICT DO NOTHING RETURNING id"
        new = target.execute(insert, (list(bodies),)).fetchall()
        target.cursor().executemany(CREDIT, [(payee(bodies[number]),) for (number,) in new])
        target.commit()


def main() -> None:
    """Run the receiver that the job asks for."""
    job, stopped = Job.read(), threading.Event()

    def wait_for_end() -> None:
        sys.stdin.read()
        stopped.set()

    threading.Thread(target=wait_for_end, daemon=True).start()
    if not job.url:
        relay(job, stopped)
    elif job.shape.is_async:
        asyncio.run(consume_async(job, stopped))
    else:
        consume(job, stopped)
    print(json.dumps(list(arrivals.items())))


if __name__ == "__main__":
    main()
