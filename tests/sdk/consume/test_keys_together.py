"""Messages of one key that are delivered together are handled in order, even if one of them fails."""

import sqlite3
from collections.abc import Sequence
from pathlib import Path
from unittest.mock import patch

from tallymq import Message, Retry, Tally
from tallymq._consume.failures import FailedKeys
from tallymq._consume.leases import LeaseCalls, Leased, Nack, OutcomeBatcher
from tallymq.memory import Broker
from tallymq.proto import messaging_pb2
from tests.support.sdk.banks import Bank, ask

TOPIC = "balances"
COUNT = 12


def handled(path: Path) -> list[tuple[object, ...]]:
    return ask(path, "SELECT number FROM done ORDER BY rowid")


def test_messages_of_a_key_form_one_batch_and_stay_in_order_after_a_failure(bank: Bank) -> None:
    path, calls, failures = bank("hanmeimei"), list[list[int]](), [5]
    ask(path, "CREATE TABLE done (number INTEGER)")
    with Broker(make_topics=False) as place, Tally(place.url, inbox=f"sqlite:///{path}") as tally:
        place.stop_clock()
        place.create_topic(TOPIC, order="key")

        @tally.consumer(
            TOPIC,
            group="bank-b",
            concurrency=1,
            ordered="key",
            batch=COUNT,
            retry=Retry(5, "10ms..20ms"),
        )
        def handle(messages: list[Message], db: sqlite3.Connection) -> None:
            numbers = [message.json() for message in messages]
            calls.append(numbers)
            db.executemany("INSERT INTO done VALUES (?)", [(number,) for number in numbers])
            if failures and failures[0] in numbers:
                if len(numbers) == 1:
                    failures.clear()
                raise RuntimeError("not yet")

        for number in range(COUNT):
            tally.publish(TOPIC, number, key="it")
        tally.start()
        place.wait_until_idle(60)
        assert handled(path) == [(number,) for number in range(5)]
        place.advance(1)
        place.wait_until_idle(60)
    assert handled(path) == [(number,) for number in range(COUNT)]
    assert calls[0] == list(range(COUNT))
    assert calls[-1] == list(range(6, COUNT))


def test_a_message_arriving_after_a_failure_of_its_key_and_lease_is_held_back() -> None:
    failures = FailedKeys()
    failures.note(Leased(queue=1, lease=7, offset=20), key_hash=5, now_s=100.0)
    failures.note(Leased(queue=1, lease=8, offset=30), key_hash=5, now_s=200.0)
    assert failures.follows_failure(Leased(1, 7, 21), 5)
    assert not failures.follows_failure(Leased(1, 7, 19), 5)
    assert not failures.follows_failure(Leased(1, 7, 21), 6)
    assert not failures.follows_failure(Leased(1, 9, 21), 5)
    assert not failures.follows_failure(Leased(2, 7, 21), 5)
    failures.forget(150.0)
    assert not failures.follows_failure(Leased(1, 7, 21), 5)
    assert failures.follows_failure(Leased(1, 8, 31), 5)


async def test_extending_a_lease_with_revoked_messages_keeps_the_others() -> None:
    calls = LeaseCalls("bank-b", TOPIC, None, None)

    async def answer(_shard, _method, request, _reply_type):
        """Reject any range that includes offset 3, which was removed from the lease."""
        results = [
            messaging_pb2.LEASE_RESULT_LOST
            if 0 <= 3 - leased.first_offset < leased.count
            else messaging_pb2.LEASE_RESULT_OK
            for leased in request.ranges
        ]
        return messaging_pb2.LeaseReply(results=results)

    with patch.object(calls, "call", answer):
        assert await calls.extend(0, [Leased(0, 7, offset) for offset in range(6)], 30_000) == {Leased(0, 7, 3)}


async def test_dead_letters_are_reported_before_later_redeliveries() -> None:
    told: list[bool] = []

    class Calls(LeaseCalls):
        async def nack(self, shard: int, leased: Sequence[Leased], how: Nack) -> None:
            told.append(how.dead_letter)

    batcher = OutcomeBatcher(0, Calls("bank-b", TOPIC, None, None))
    for offset, how in enumerate((Nack(delay_ms=9), Nack(dead_letter=True), Nack(delay_ms=9))):
        batcher.nack(Leased(0, 7, offset), how)
    await batcher.flush()
    await batcher.close()
    assert told == [True, False]
