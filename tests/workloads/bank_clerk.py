"""Credit each transfer from the other bank once, however often its message is delivered.

Run `python -m tests.workloads.bank_clerk CLUSTER TOPIC KIND WHERE`. It runs until stdin is closed.
BANK_GROUP_COMMIT sets `group_commit=`.
"""

import logging
import os
import sys
from typing import Any

from tallymq import Message, Retry, Tally
from tests.workloads.bank_books import Books, execute


def main() -> None:
    """Credits transfers until its input ends."""
    url, topic, kind, where = sys.argv[1:]
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(name)s %(message)s")
    group_commit = int(os.environ.get("BANK_GROUP_COMMIT", "0"))
    with Tally(url, inbox=Books(kind, where).connect) as tally:
        # Allow enough attempts to outlast a database outage.
        @tally.consumer(
            topic, group=f"clerk-{kind}", lease_s=10, retry=Retry(1000, "100ms..2s"), group_commit=group_commit
        )
        def credit(message: Message, bank: Any) -> None:
            sent = message.json()
            execute(bank, "UPDATE account SET balance = balance + %s WHERE id = %s", (sent["amount"], sent["to"]))
            execute(bank, "INSERT INTO receipt (number, amount) VALUES (%s, %s)", (sent["number"], sent["amount"]))

        tally.start()
        sys.stdin.read()


if __name__ == "__main__":
    main()
