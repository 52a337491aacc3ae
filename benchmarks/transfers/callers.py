"""The sender in Python that stays up. It reads a `Job` from stdin, and then answers a `Run` on each line."""

import functools
import json
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psycopg

from benchmarks.access import client_access
from benchmarks.transfers.job import ACCOUNTS, DEBIT, Job, Run
from benchmarks.transfers.sender import ENQUEUE, PUBLISH
from tallymq import Tally


def repeat(job: Job, tally: Tally | None, run: Run, until: float, db: psycopg.Connection) -> list[float]:
    """Make at least one transfer, and return the seconds of each. Without a client, they go to a table."""
    taken: list[float] = []
    while (began := time.perf_counter()) < until or not taken:
        payer = random.randrange(ACCOUNTS)
        body = {"to": payer % run.payees, "number": 0}
        if tally is None:
            db.execute(DEBIT, (payer,))
            if job.url:
                db.execute(PUBLISH, (job.topic, str(body["to"]), json.dumps(body)))
            else:
                db.execute(ENQUEUE, (json.dumps(body),))
            db.commit()
        else:
            with tally.transaction(db) as tx:
                db.execute(DEBIT, (payer,))
                for topic in run.topics:
                    tx.publish(topic, body, key=str(body["to"]))
        taken.append(time.perf_counter() - began)
    return taken


def main() -> None:
    job = Job.read()
    with ExitStack() as stack:

        @functools.cache
        def client(is_independent: bool) -> Tally:
            # Earlier releases lack the option.
            options = {"independent_halves": True} if is_independent else {}
            options |= client_access()
            return stack.enter_context(Tally(job.url, group=f"{job.topic}-send", checker=job.source, **options))

        connections = [stack.enter_context(psycopg.connect(job.source)) for _ in range(job.shape.callers)]
        pool = stack.enter_context(ThreadPoolExecutor(job.shape.callers))
        for run in map(Run.parse, sys.stdin):
            tally = client(run.is_independent) if job.url and job.shape.mode != "relay" else None
            call = functools.partial(repeat, job, tally, run, time.perf_counter() + run.seconds)
            taken = [one for each in pool.map(call, connections[: run.callers]) for one in each]
            print(json.dumps(taken), flush=True)


if __name__ == "__main__":
    main()
