"""Like bank_clerk, but with the simple API and the SQL of clients/writing-a-client.md. PostgreSQL only."""

import json
import sys
from typing import Any

from tallymq.proto import broker_pb2, broker_pb2_grpc
from tests.support import contract
from tests.workloads.bank_books import Books, execute
from tests.workloads.simple_client import connect, forever, retried

WORKERS = 2


def credit(bank: Any, group: str, message: broker_pb2.ReceivedMessage) -> None:
    """Credit a transfer unless the inbox has it."""
    sent = json.loads(message.body)
    with bank.transaction():
        if contract.run(
            bank, "insert_inbox", group, message.inbox_id, message.topic, message.queue, message.offset
        ).rowcount:
            execute(bank, "UPDATE account SET balance = balance + %s WHERE id = %s", (sent["amount"], sent["to"]))
            execute(bank, "INSERT INTO receipt (number, amount) VALUES (%s, %s)", (sent["number"], sent["amount"]))


def serve(broker: broker_pb2_grpc.BrokerStub, topic: str, books: Books) -> None:
    """Receive, credit and acknowledge until something fails."""
    group = f"clerk-{books.kind}"
    request = broker_pb2.ReceiveRequest(topic=topic, consumer_group=group, max_messages=8, wait_ms=5000, lease_ms=5000)
    with books.connect() as bank:
        while True:
            messages = retried(broker.Receive, request).messages
            for message in messages:
                credit(bank, group, message)
            if messages:
                retried(broker.Ack, broker_pb2.AckRequest(receipts=[message.receipt for message in messages]))


def main() -> None:
    """Credit transfers until stdin is closed."""
    url, topic, kind, where = sys.argv[1:]
    broker = connect(url)
    for _ in range(WORKERS):
        forever(lambda: serve(broker, topic, Books(kind, where)))
    sys.stdin.read()


if __name__ == "__main__":
    main()
