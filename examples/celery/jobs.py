"""kombu without Celery's workers: puts a job into a queue, and polls it."""

import os

from kombu import Connection

import tallymq.celery  # noqa: F401 - makes tally:// known

with Connection(os.environ.get("TALLY", "tally://localhost:7070")) as connection:
    with connection.SimpleQueue("jobs") as jobs:
        jobs.put({"order": 1})
        message = jobs.get_nowait()
        print(message.payload)
        message.ack()
