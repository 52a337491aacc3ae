"""A failure to write a log line stops neither the work being logged nor a supervisor's nodes."""

from __future__ import annotations

import asyncio
import io
import subprocess
import sys
from pathlib import Path

from tallymq.service.observability.logs import Relay


def on_full_disk() -> io.TextIOWrapper:
    """Return a file on a full disk. It is unbuffered, so closing it does not fail."""
    return io.TextIOWrapper(Path("/dev/full").open("wb", buffering=0), write_through=True)


def test_a_full_disk_under_the_log_ends_no_work() -> None:
    program = (
        "import structlog; from tallymq.service.observability import logs; logs.set_up('info'); "
        "log = structlog.get_logger('tests'); log.info('waits', shard=3); log.error('failed'); print('goes on')"
    )
    with on_full_disk() as full:
        done = subprocess.run([sys.executable, "-c", program], stdout=subprocess.PIPE, stderr=full, check=False)
    assert done.stdout == b"goes on\n"


async def test_a_full_disk_under_the_log_of_several_nodes_ends_none() -> None:
    said = asyncio.StreamReader()
    said.feed_data(b'{"event": "ready"}\n' * 3)
    said.feed_eof()
    with on_full_disk() as full:
        await Relay(full).pass_on("node-2", said)
    assert said.at_eof()
