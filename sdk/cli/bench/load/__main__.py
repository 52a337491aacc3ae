"""A process that offers load: one line of JSON with the fields of `Offer` configures it.

It prints "begin" and "end" around the measurement, then the result as one line of JSON: `operations`, `body_bytes`,
`seconds`, `client_cpu_s`, `latencies_us` as [time, count], `unsent`, `failures` by name, and `last_failure`. If the
broker cannot be used, it prints `{"error": ...}` and exits with 1. SIGTERM or Ctrl-C ends the run early with a result.
"""

import asyncio
import json
import signal
import sys
from contextlib import suppress

from tallymq.cli.bench.load.offer import Offer
from tallymq.cli.bench.load.work import Load
from tallymq.exceptions import TallyError

OFFER_BYTES_MAX = 65_536


def say(line: str) -> None:
    """Print a line to the parent process at once."""
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


async def offer_load(offer: Offer) -> int:
    """Run the load, print the result, and return the exit code."""
    try:
        load = Load(offer)
        loop = asyncio.get_running_loop()
        # Where a loop has no signal handlers, an interrupted load ends without its figures.
        with suppress(RuntimeError):
            for number in (signal.SIGTERM, signal.SIGINT):
                loop.add_signal_handler(number, load.stop)
        found = await load.run(say)
    except TallyError as error:
        details = {"message": error.message, "code": error.code, "name": error.name, "hint": error.hint}
        say(json.dumps({"error": {**details, "definite": error.definite, "retryable": error.retryable}}))
        return 1
    say(json.dumps(found.to_json(offer.body_bytes)))
    return 0


def main() -> int:
    """Read the load from standard input and run it. Do nothing if the parent exited without sending one."""
    offer_json = sys.stdin.readline(OFFER_BYTES_MAX)
    return asyncio.run(offer_load(Offer(**json.loads(offer_json)))) if offer_json else 0


if __name__ == "__main__":
    sys.exit(main())
