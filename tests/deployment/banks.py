"""Transfers from bank-a to bank-b until SIGTERM, and then waits for the last to arrive. A failed call ends it.

`theseus.py` writes the two imported modules from the deployment page.
"""

import signal
import sqlite3
import time

from bank_a import tally as sender
from bank_b import tally as receiver

PAUSE_S = 0.1


@receiver.consumer("payouts")
def credit(message, db):
    db.execute("INSERT INTO ledger VALUES (?, ?)", [message.key, message.json()])
    print("credited", message.json(), flush=True)


def main():
    signals = []
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    debits = sqlite3.connect("a.db", timeout=60)
    arrivals = sqlite3.connect("b.db", timeout=60)
    for db, tally in ((debits, sender), (arrivals, receiver)):
        db.execute("CREATE TABLE ledger (account, number)")
        tally.migrate()
    with sender, receiver:
        receiver.start()
        sent = 0
        while not signals:
            account = f"account-{sent % 16}"
            with sender.transaction(debits) as tx:
                debits.execute("INSERT INTO ledger VALUES (?, ?)", [account, sent])
                tx.publish("payouts", sent, key=account)
            sent += 1
            time.sleep(PAUSE_S)
        while arrivals.execute("SELECT COUNT(*) FROM ledger").fetchall() < [(sent,)]:
            time.sleep(PAUSE_S)


if __name__ == "__main__":
    main()
