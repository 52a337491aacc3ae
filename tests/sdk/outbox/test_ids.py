"""How the inbox deduplicates messages from an outbox, including other messages that copied their header."""

import sqlite3
from pathlib import Path

import pytest

from tallymq import Message, Tally
from tallymq._base.records import numbered, outgoing
from tallymq.memory import Broker
from tallymq.proto import messaging_pb2
from tallymq.proto.headers import RELAYED_HEADER, header_of
from tests.support.sdk.banks import ask, balance

WAIT_S = 60.0
BODY = 100


@pytest.fixture
def number() -> str:
    """The outbox number of a message to `transfers` that went through an outbox."""
    record = messaging_pb2.Record.FromString(numbered(outgoing("transfers", BODY, key="it")).record)
    return header_of(record, RELAYED_HEADER)


def consume(tally: Tally) -> list[str]:
    """Start a consumer with an inbox that credits each amount. Return the list of the outbox numbers that it sees."""
    seen: list[str] = []

    @tally.consumer("transfers", group="bank-b")
    def credit(message: Message, db: sqlite3.Connection) -> None:
        seen.append(message.outbox_id)
        db.execute("UPDATE account SET balance = balance + ?", [message.json()])

    tally.start()
    return seen


def test_messages_with_a_header_copied_from_one_of_the_outbox_are_all_done(
    memory_broker: Broker, path: Path, number: str
) -> None:
    """Services in other languages that forward all headers produce such messages."""
    with Tally(memory_broker.url, inbox=f"sqlite:///{path}") as tally:
        seen = consume(tally)
        for body, key in ((BODY, "it"), (1, "it"), (2, "it"), (BODY, "other")):
            tally.publish("transfers", body, key=key, headers={RELAYED_HEADER: number})
        memory_broker.wait_until_idle(WAIT_S)
    assert (balance(path), sorted(seen)) == (1_203, ["", "", "", number])


@pytest.mark.parametrize("known_by", ["id", "number"])
def test_an_outbox_message_is_deduplicated_by_row_number_and_by_id(
    memory_broker: Broker, path: Path, number: str, known_by: str
) -> None:
    """Earlier consumers deduplicate by ID alone, and may have handled the message just before an upgrade."""
    with Tally(memory_broker.url, inbox=f"sqlite:///{path}") as tally:
        receipt = tally.publish("transfers", BODY, key="it", headers={RELAYED_HEADER: number})
        known_id = {"id": receipt.id, "number": number}[known_by]
        with sqlite3.connect(path) as connection:
            connection.execute("INSERT INTO tallymq_inbox VALUES ('bank-b', ?, 'transfers', 0, 0, 0)", [known_id])
        connection.close()
        seen = consume(tally)
        memory_broker.wait_until_idle(WAIT_S)
    assert (balance(path), seen) == (1_000, [])
    assert ask(path, "SELECT count(*) FROM tallymq_inbox") == [(2,)]
