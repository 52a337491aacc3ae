"""Send transfers to the other bank, or decline them. It needs no check handler.

Run `python -m tests.workloads.bank_teller CLUSTER TOPIC KIND WHERE WORKERS`. Each line of stdin is a number up to which
it processes transfers. It runs until stdin is closed. BANK_MODE is the client's mode, or "relay" for a teller that has
no client and inserts its messages into tallymq_messages. With BANK_SAGAS, some transfers are sagas with a refund.
BANK_CERTIFICATES, as FOLDER/NAME, turns TLS on.
"""

import json
import logging
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from tallymq import Retry, Saga, SagaResult, Step, Tally
from tests.support.secure import parse
from tests.workloads.bank_books import SAGA_EVERY, Books, execute, move
from tests.workloads.numbered import Numbered

TIMEOUT = "8s"
"""Shorter than some outages, so that compensations race with their credits."""


class NotMadeError(Exception):
    """The account has insufficient funds, or the customer cancelled the transfer."""


class PlainSql:
    """Sends with an INSERT, as a program in any language can."""

    def __init__(self, bank: Any) -> None:
        self._bank = bank

    @classmethod
    @contextmanager
    def transaction(cls, bank: Any) -> Iterator[PlainSql]:
        """Commit if the block ends normally."""
        execute(bank, "BEGIN")
        try:
            yield cls(bank)
        except NotMadeError:
            execute(bank, "ROLLBACK")
            raise
        execute(bank, "COMMIT")

    def publish(self, topic: str, body: object, key: str) -> None:
        """Insert a message."""
        insert = "INSERT INTO tallymq_messages (topic, message_key, body) VALUES (%s, %s, %s)"
        execute(self._bank, insert, (topic, key, json.dumps(body)))


def transfer(tally: Tally | type[PlainSql], bank: Any, topic: str, number: int, saga: Saga | None = None) -> None:
    """Debit and publish one transfer atomically. NotMadeError is raised just before the commit."""
    wanted = move(number)
    with tally.transaction(bank) as tx:
        execute(bank, "INSERT INTO transfer VALUES (%s, 1, %s)", (number, wanted.yuan))
        body = {"number": number, "to": wanted.payee, "amount": wanted.yuan}
        if saga is not None and number % SAGA_EVERY == 0:
            saga.start(tx, body, id=number, key=str(wanted.payee))
        else:
            tx.publish(topic, body, key=str(wanted.payee))
        debit = "UPDATE account SET balance = balance - %s WHERE id = %s AND balance >= %s"
        if execute(bank, debit, (wanted.yuan, wanted.payer, wanted.yuan)) != 1 or wanted.is_regretted:
            raise NotMadeError(number)


def see_to(tally: Tally | type[PlainSql], bank: Any, topic: str, number: int, saga: Saga | None = None) -> None:
    """Make a transfer, or record that it was declined."""
    try:
        transfer(tally, bank, topic, number, saga)
    except NotMadeError:
        execute(bank, "INSERT INTO transfer VALUES (%s, 0, 0)", (number,))


def refund(saga: SagaResult, bank: Any) -> None:
    """Give the payer the money back."""
    wanted = move(int(saga.id))
    execute(bank, "UPDATE account SET balance = balance + %s WHERE id = %s", (wanted.yuan, wanted.payer))
    execute(bank, "INSERT INTO refund VALUES (%s, %s)", (int(saga.id), wanted.yuan))


def declare_saga(tally: Tally, topic: str) -> Saga:
    """Return the saga of a transfer."""
    credit = Step(topic, group=topic.replace("to-", "clerk-"), compensate=f"{topic}.undo", timeout=TIMEOUT)
    saga = tally.saga("transfer", [credit], lease_s=10, retry=Retry(1000, "100ms..2s"))
    saga.on_failed(refund)
    return saga


def main() -> None:
    """Process the requested transfers and answer checks until stdin is closed."""
    url, topic, kind, where, workers = sys.argv[1:]
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(name)s %(message)s")
    books = Books(kind, where)
    transfers = Numbered(books.connect)
    done = transfers.done()
    mode = os.environ.get("BANK_MODE", "half")
    if mode == "relay":
        transfers.serve(lambda bank, number: see_to(PlainSql, bank, topic, number), int(workers), done)
        return
    known = parse(os.environ.get("BANK_CERTIFICATES", ""))
    options = {"checker": books.connect, "timeout_s": 10.0, "mode": mode, "tls": known and known.tls}
    with Tally(url, group=f"teller-{kind}", **options) as tally:
        saga = declare_saga(tally, topic) if "BANK_SAGAS" in os.environ else None
        # Starting the consumer of the replies must outlast an election.
        tally.start(timeout_s=60.0)
        transfers.serve(lambda bank, number: see_to(tally, bank, topic, number, saga), int(workers), done)


if __name__ == "__main__":
    main()
