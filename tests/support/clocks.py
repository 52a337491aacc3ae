"""Environments in which libfaketime moves a program's wall clock. Its monotonic clock stays right.

Give a node one before it starts: `node.environment = clock_at(moment)`. Such a node is never forked.
"""

import time
from datetime import datetime
from pathlib import Path


def clock_at(moment: datetime) -> dict[str, str]:
    """Return the environment in which a program's wall clock runs on from `moment`."""
    return _faketime() | {"FAKETIME": f"{round(moment.timestamp() - time.time()):+d}"}


def clock_following(file: Path) -> dict[str, str]:
    """Return the environment in which a program's wall clock follows `set_clock`, within two seconds."""
    return _faketime() | {"FAKETIME_TIMESTAMP_FILE": str(file), "FAKETIME_CACHE_DURATION": "1"}


def set_clock(file: Path, ahead_s: int) -> None:
    """Set the clocks that follow this file ahead of real time, or behind it if `ahead_s` is negative."""
    draft = file.with_suffix(".draft")
    draft.write_text(f"{ahead_s:+d}\n", encoding="utf-8")
    draft.replace(file)


def _faketime() -> dict[str, str]:
    return {
        "LD_PRELOAD": str(next(Path("/usr/lib").glob("*/faketime/libfaketime.so.1"))),
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        # This workaround for a faked monotonic clock would end timed waits at once, so that waiting threads spin.
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",
        # With faked file times Python finds all bytecode stale. It would rewrite it, and so would the next program.
        "NO_FAKE_STAT": "1",
    }
