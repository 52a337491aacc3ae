"""The sending bank, on PostgreSQL: debits an account and notifies the second bank. It needs no check handler.

Run `python -m tests.workloads.bank_a URL DATABASE WORKERS`. Each line of stdin is a number up to which it makes
transfers. It runs until stdin is closed.
"""

import logging
import sys

import psycopg

from tallymq import Tally
from tests.workloads.numbered import Numbered

ACCOUNTS = 100


def transfer(tally: Tally, bank: psycopg.Connection[tuple[object, ...]], number: int) -> None:
    """Debit 100 yuan and publish the transfer atomically."""
    with tally.transaction(bank) as tx:
        bank.execute("INSERT INTO transfer (number) VALUES (%s)", (number,))
        bank.execute("UPDATE account SET balance = balance - 100 WHERE id = %s", (number % ACCOUNTS,))
        body = {"number": number, "to": number * 7 % ACCOUNTS, "amount": 100}
        tx.publish("transfers", body, key=str(body["to"]))


def main() -> None:
    """Make the requested transfers and answer checks until stdin is closed."""
    url, database, workers = sys.argv[1:]
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(name)s %(message)s")
    transfers = Numbered(lambda: psycopg.connect(database, autocommit=True))
    done = transfers.done()
    with Tally(url, group="bank-a", checker=lambda: psycopg.connect(database), timeout_s=10.0) as tally:
        tally.start()
        transfers.serve(lambda bank, number: transfer(tally, bank, number), int(workers), done)


if __name__ == "__main__":
    main()
