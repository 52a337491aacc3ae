"""The benchmark's app: Celery's defaults, and a task that only counts itself. Also the senders."""

import os
from multiprocessing.synchronize import Barrier
from pathlib import Path

from celery import Celery

WAIT_S = 120.0

app = Celery("benchmark", broker=os.environ.get("BENCHMARK_BROKER"))


@app.task(name="count", ignore_result=True)
def count(path: str) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_APPEND)
    os.write(descriptor, b".")
    os.close(descriptor)


def sender(url: str, path: Path, tasks: int, barrier: Barrier) -> None:
    app.conf.broker_url = url
    count.delay(str(path))
    barrier.wait(WAIT_S)
    for _ in range(tasks - 1):
        count.delay(str(path))
    barrier.wait(WAIT_S)
