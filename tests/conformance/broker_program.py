"""`tallymqd` that repeats checks without a growing backoff. No setting shortens those waits."""

import sys

from tallymq.service.core.transactions import shard_checks
from tallymq.service.entry import main

if __name__ == "__main__":
    shard_checks.back_off_ms = lambda *_: 3_000
    shard_checks.unknown_wait_ms = lambda *_: 1_000
    sys.exit(main())
