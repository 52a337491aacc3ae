"""Credit each transfer from the other bank once, however often it is delivered, unless its account is closed.

Run `python -m tests.workloads.bank_clerk CLUSTER TOPIC KIND WHERE`. It runs until stdin is closed.
BANK_GROUP_COMMIT sets `group_commit=`. With BANK_SAGAS, it also replies to sagas and undoes their credits.
BANK_MODE is the mode of those replies, and BANK_CERTIFICATES, as FOLDER/NAME, turns TLS on.
"""

import logging
import os
import sys
from typing import Any

from tallymq import Decline, Message, Retry, Tally
from tests.support.secure import parse
from tests.workloads.bank_books import Books, execute, query


def credit(message: Message, bank: Any) -> None:
    """Credit the payee. A closed account is noticed only afterwards, so that declining has something to roll back."""
    sent = message.json()
    execute(bank, "UPDATE account SET balance = balance + %s WHERE id = %s", (sent["amount"], sent["to"]))
    execute(bank, "INSERT INTO receipt (number, amount) VALUES (%s, %s)", (sent["number"], sent["amount"]))
    if query(bank, "SELECT 1 FROM closed WHERE id = %s", (sent["to"],)):
        raise Decline("account closed")


def undo(message: Message, bank: Any) -> None:
    """Take back a credit whose saga has timed out."""
    sent = message.json()
    execute(bank, "UPDATE account SET balance = balance - %s WHERE id = %s", (sent["amount"], sent["to"]))
    execute(bank, "INSERT INTO undone VALUES (%s, %s)", (sent["number"], sent["amount"]))


def main() -> None:
    """Credits transfers until its input ends."""
    url, topic, kind, where = sys.argv[1:]
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(name)s %(message)s")
    group_commit = int(os.environ.get("BANK_GROUP_COMMIT", "0"))
    connect, group, has_sagas = Books(kind, where).connect, f"clerk-{kind}", "BANK_SAGAS" in os.environ
    known = parse(os.environ.get("BANK_CERTIFICATES", ""))
    replying = {"group": group, "checker": connect, "mode": os.environ.get("BANK_MODE", "half")} if has_sagas else {}
    with Tally(url, inbox=connect, tls=known and known.tls, **replying) as tally:
        # Allow enough attempts to outlast a database outage.
        options = {"group": group, "lease_s": 10, "retry": Retry(1000, "100ms..2s"), "group_commit": group_commit}
        tally.consumer(topic, **options)(credit)
        if has_sagas:
            tally.consumer(f"{topic}.undo", **options)(undo)
        tally.start(timeout_s=60.0)
        sys.stdin.read()


if __name__ == "__main__":
    main()
