"""A consumer whose handler is running when a signal arrives. The handler returns once the file `finish` exists.

Arguments: the client class (Tally or AsyncTally), url, topic, folder, shutdown timeout in seconds.
"""

import asyncio
import contextlib
import sys
import threading
from pathlib import Path

from tallymq import AsyncTally, Message, Tally


def run_blocking(url: str, topic: str, place: Path, shutdown_timeout_s: float) -> None:
    pause = threading.Event()
    tally = Tally(url, shutdown_timeout_s=shutdown_timeout_s)

    @tally.consumer(topic, group="signalled", concurrency=1, lease_s=1)
    def handle(message: Message) -> None:
        (place / "started").touch()
        tally._end.wait()
        (place / "closing").touch()
        while not (place / "finish").exists():
            pause.wait(0.05)
        (place / "finished").touch()

    tally.run()


async def run_async(url: str, topic: str, place: Path, shutdown_timeout_s: float) -> None:
    tally = AsyncTally(url, shutdown_timeout_s=shutdown_timeout_s)

    @tally.consumer(topic, group="signalled", concurrency=1, lease_s=1)
    async def handle(message: Message) -> None:
        (place / "started").touch()
        await tally._end.wait()
        (place / "closing").touch()
        while not (place / "finish").exists():  # noqa: ASYNC110 - the test says so by a file
            await asyncio.sleep(0.05)
        (place / "finished").touch()

    await tally.run()


def main() -> None:
    client, url, topic, folder, shutdown_timeout_s = sys.argv[1:]
    told = (url, topic, Path(folder), float(shutdown_timeout_s))
    if client == "Tally":
        run_blocking(*told)
    else:
        # asyncio.run() raises this after Ctrl-C, once its coroutine has ended.
        with contextlib.suppress(KeyboardInterrupt):
            asyncio.run(run_async(*told))
    (Path(folder) / "returned").touch()


if __name__ == "__main__":
    main()
