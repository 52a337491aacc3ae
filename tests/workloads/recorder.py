"""Write history events to a file as they happen."""

import threading
from pathlib import Path

from tests.workloads.history import History, Outcome, encode


class Recorder:
    """The history of one client process. `succeeded` counts the events with outcome OK."""

    def __init__(self, path: Path) -> None:
        self._file = path.open("wb")
        self._lock = threading.Lock()
        self.succeeded = 0

    def note(self, event: History) -> None:
        """Append an event. Thread-safe."""
        line = encode(event) + b"\n"
        with self._lock:
            self._file.write(line)
            if getattr(event, "outcome", None) is Outcome.OK:
                self.succeeded += 1

    def flush(self) -> None:
        """Flush buffered events to the operating system."""
        with self._lock:
            self._file.flush()

    def close(self) -> None:
        """Close the file."""
        self._file.close()
