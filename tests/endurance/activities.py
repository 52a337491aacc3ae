"""Runs activities at fixed rates, and counts what succeeds."""

import itertools
import json
import logging
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from tallymq import TallyError

COUNTS_FILE = "counts.json"
RETRY_S = 1.0
LATE_S_MAX = 30.0

log = logging.getLogger("endurance")


class Site(NamedTuple):
    """Where the cluster is, an administrator's key, and the folder for databases and counts."""

    url: str
    http_ports: list[int]
    mqtt_ports: list[int]
    credential: str
    folder: str


class Activities:
    """Each activity has a thread. One that falls behind makes up for the turns of the last `LATE_S_MAX`."""

    def __init__(self, site: Site) -> None:
        self._path = Path(site.folder) / COUNTS_FILE
        self._counts: dict[str, int] = {}
        self._lock = threading.Lock()

    def counter(self, name: str) -> Callable[[], None]:
        """Return a function that counts a success. The run fails if the count stops rising."""
        self._counts[name] = 0

        def count() -> None:
            with self._lock:
                self._counts[name] += 1

        return count

    def every(self, interval_s: float, work: Callable[[int], object]) -> None:
        """Call `work` with 0, 1, 2 and so on, and count it under its name."""
        count = self.counter(work.__name__.replace("_", " "))

        def repeat() -> None:
            next_s = time.monotonic()
            for number in itertools.count():
                next_s = max(next_s + interval_s, time.monotonic() - LATE_S_MAX)
                try:
                    work(number)
                    count()
                except Exception as error:  # noqa: BLE001 - the next turn tries again, and a stall fails the run
                    log.warning("%s failed: %r", work.__name__, error)
                time.sleep(max(next_s - time.monotonic(), 0))

        threading.Thread(target=repeat, daemon=True).start()

    def start_reporting(self) -> None:
        """Keep the counts and the number of Python's allocations in a file, as a part of a sample."""

        def report() -> None:
            while True:
                found = {f"done: {name}/SDK": count for name, count in self._counts.items()}
                found["objects: SDK/SDK"] = sys.getallocatedblocks()
                self._path.with_suffix(".new").write_text(json.dumps(found))
                self._path.with_suffix(".new").replace(self._path)
                time.sleep(1)

        threading.Thread(target=report, daemon=True).start()


def persist[Result](call: Callable[..., Result], *arguments: object, **options: object) -> Result | None:
    """Repeat an administrative call until it succeeds, or finds that what it deletes is gone."""
    while True:
        try:
            return call(*arguments, **options)
        except TallyError as error:
            if call.__name__.startswith("delete_") and error.name.startswith("UNKNOWN_"):
                return None
            log.warning("%s%r is retried: %r", call.__name__, arguments[:1], error)
            time.sleep(RETRY_S)
