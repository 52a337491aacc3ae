"""Like bank_teller, but with the simple API and the SQL of clients/writing-a-client.md. PostgreSQL only."""

import json
import secrets
import sys
from typing import Any

import grpc

from tallymq.databases.schema import ABORTED, COMMITTED
from tallymq.proto import broker_pb2
from tests.support import contract
from tests.workloads.bank_books import Books, execute, move
from tests.workloads.numbered import Numbered
from tests.workloads.simple_client import connect, forever, retried, violation

REPEAT_EVERY = 5
"""Every nth Prepare is sent again, as if its reply had been lost."""
FORGET_EVERY = 7
"""Every nth transfer is left to a check."""


class Teller:
    """Sends transfers and answers checks."""

    def __init__(self, url: str, topic: str, books: Books) -> None:
        self._broker = connect(url)
        self._topic = topic
        self._books = books
        self._group = f"teller-{books.kind}"
        self._ids: dict[str, str] = {}

    def see_to(self, bank: Any, number: int) -> None:
        """Make a transfer, or record that it was declined."""
        wanted = move(number)
        prepared = self._prepare(number)
        with bank.transaction():
            debit = "UPDATE account SET balance = balance - %s WHERE id = %s AND balance >= %s"
            is_made = not wanted.is_regretted and execute(bank, debit, (wanted.yuan, wanted.payer, wanted.yuan)) == 1
            execute(bank, "INSERT INTO transfer VALUES (%s, %s, %s)", (number, int(is_made), wanted.yuan * is_made))
            if is_made:
                contract.run(bank, "insert_marker", prepared.id)
        if number % FORGET_EVERY:
            self._decide(bank, prepared, commit=is_made)

    def _prepare(self, number: int) -> broker_pb2.PrepareTransactionReply:
        wanted = move(number)
        body = json.dumps({"number": number, "to": wanted.payee, "amount": wanted.yuan}).encode()
        request = broker_pb2.PrepareTransactionRequest(
            producer_group=self._group,
            messages=[broker_pb2.Message(topic=self._topic, key=str(wanted.payee), body=body)],
            request_id=secrets.token_hex(8),
        )
        for _ in range(1 if number % REPEAT_EVERY else 2):
            prepared = retried(self._broker.Prepare, request)
            self._expect_stored_once(request.request_id, prepared.id)
        return prepared

    def _expect_stored_once(self, request_id: str, transaction: str) -> None:
        if self._ids.setdefault(request_id, transaction) != transaction:
            violation(f"request {request_id} was stored as {self._ids[request_id]} and as {transaction}")

    def _decide(self, bank: Any, transaction: Any, *, commit: bool) -> None:
        request = broker_pb2.EndTransactionRequest(transaction_id=transaction.transaction_id)
        try:
            retried(self._broker.Commit if commit else self._broker.Rollback, request)
        except grpc.RpcError as error:
            # A check may cross the commit and the marker's deletion.
            if commit or "ALREADY_COMMITTED" not in error.details():
                violation(f"{transaction.id} cannot be decided (commit={commit}): {error.details()}")
        if commit:
            contract.run(bank, "delete_marker", transaction.id)

    def answer_checks(self) -> None:
        """Answer checks until the stream or the database fails."""
        with self._books.connect() as bank:
            checks = self._broker.Checks(broker_pb2.ChecksRequest(producer_group=self._group))
            try:
                for check in checks:
                    self._expect_stored_once(check.request_id, check.id)
                    with bank.transaction():
                        contract.run(bank, "limit_wait")
                        contract.run(bank, "insert_fence", check.id)
                        row = contract.run(bank, "select_state", check.id).fetchone()
                    if row in {(COMMITTED,), (ABORTED,)}:
                        self._decide(bank, check, commit=row == (COMMITTED,))
            finally:
                checks.cancel()


def main() -> None:
    """Process the requested transfers and answer checks until stdin is closed."""
    url, topic, kind, where, workers = sys.argv[1:]
    books = Books(kind, where)
    teller, transfers = Teller(url, topic, books), Numbered(books.connect)
    forever(teller.answer_checks)
    transfers.serve(teller.see_to, int(workers), transfers.done())


if __name__ == "__main__":
    main()
