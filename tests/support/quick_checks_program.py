"""`tallymqd` that repeats a check within a second of an UNKNOWN answer. No setting shortens that wait."""

import sys

from tallymq.service.entry import main
from tallymq.txn.messages import check_backoff

if __name__ == "__main__":
    check_backoff.UNKNOWN_WAIT_MS_MAX = 1_000
    sys.exit(main())
