"""Send transfers to the other bank, or decline them. It needs no check handler.

Run `python -m tests.workloads.bank_teller CLUSTER TOPIC KIND WHERE WORKERS`. Each line of stdin is a number up to which
it processes transfers. It runs until stdin is closed.
"""

import logging
import sys
from typing import Any

from tallymq import Tally
from tests.workloads.bank_books import Books, execute, move
from tests.workloads.numbered import Numbered


class NotMadeError(Exception):
    """The account has insufficient funds, or the customer cancelled the transfer."""


def transfer(tally: Tally, bank: Any, topic: str, number: int) -> None:
    """Debit and publish one transfer atomically. NotMadeError is raised just before the commit."""
    wanted = move(number)
    with tally.transaction(bank) as tx:
        execute(bank, "INSERT INTO transfer VALUES (%s, 1, %s)", (number, wanted.yuan))
        tx.publish(topic, {"number": number, "to": wanted.payee, "amount": wanted.yuan}, key=str(wanted.payee))
        debit = "UPDATE account SET balance = balance - %s WHERE id = %s AND balance >= %s"
        if execute(bank, debit, (wanted.yuan, wanted.payer, wanted.yuan)) != 1 or wanted.is_regretted:
            raise NotMadeError(number)


def see_to(tally: Tally, bank: Any, topic: str, number: int) -> None:
    """Make a transfer, or record that it was declined."""
    try:
        transfer(tally, bank, topic, number)
    except NotMadeError:
        execute(bank, "INSERT INTO transfer VALUES (%s, 0, 0)", (number,))


def main() -> None:
    """Process the requested transfers and answer checks until stdin is closed."""
    url, topic, kind, where, workers = sys.argv[1:]
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(name)s %(message)s")
    books = Books(kind, where)
    transfers = Numbered(books.connect)
    done = transfers.done()
    with Tally(url, group=f"teller-{kind}", checker=books.connect, timeout_s=10.0) as tally:
        tally.start()
        transfers.serve(lambda bank, number: see_to(tally, bank, topic, number), int(workers), done)


if __name__ == "__main__":
    main()
