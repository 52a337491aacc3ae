"""Listing transactions does not block the node, even if they were decided record by record."""

import asyncio
from collections import Counter

import pytest

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.service.core.admin.transactions import handlers as transactions
from tallymq.service.core.queries import transaction_queries
from tallymq.txn.messages.check_schedule import UNANSWERED_MAX
from tallymq.txn.model import keys
from tallymq.txn.model.commands import CheckSent, Decide, Decision, RecordChecks
from tests.support.service.checks import COMMITTED, IN_DOUBT, ROLLED_BACK, id_of, prepare
from tests.support.service.running import SECONDS, Running

A = admin_pb2
RECORDS = 200


async def decided_singly(node: Running, sequence: int, records: list[int]) -> messaging_pb2.HalfBatch:
    """Store a half batch and decide these records one at a time, committing the odd ones."""
    half = await prepare(node, *["x"] * RECORDS, sequence=sequence)
    for record in records:
        bits = (1 << record, 0) if record % 2 else (0, 1 << record)
        decision = Decision(half.index, half.batch, 7, sequence, *bits)
        await node.host.shards[half.shard].propose(Decide("", "", f"operator han: {record}", (decision,)))
    return half


class Reads:
    """Counts the decisions read from the only shard with a queue, per event loop iteration."""

    def __init__(self, node: Running, shard: int) -> None:
        self.by_turn: Counter[int] = Counter()
        self._turn = 0
        self._view = node.host.shards[shard].view
        self._range = self._view.range

    def __enter__(self) -> Reads:
        self._view.range = self._counted
        self._next_turn()
        return self

    def __exit__(self, *_: object) -> None:
        self._view.range = self._range
        self._ticking.cancel()

    def _next_turn(self) -> None:
        self._turn += 1
        self._ticking = asyncio.get_running_loop().call_soon(self._next_turn)

    def _counted(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        found = self._range(start, end, limit)
        self.by_turn[self._turn] += sum(key[:1] == keys.DECISIONS for key, _ in found)
        return found


async def listed(node: Running, **asked: object) -> list[admin_pb2.Transaction]:
    reply = await node.admin.ListTransactions(A.ListTransactionsRequest(**asked), timeout=SECONDS)
    return list(reply.transactions)


async def test_a_list_reads_only_the_decisions_that_it_shows(instant: Running) -> None:
    await instant.create_topic(queue_count=1)
    for sequence in (1, 2, 3):
        half = await decided_singly(instant, sequence, list(range(RECORDS)))
    with Reads(instant, half.shard) as reads:
        (first,) = await listed(instant, limit=1)
    assert (first.state, first.decided_by) == (ROLLED_BACK, "operator han: 0")
    assert 0 < reads.by_turn.total() <= RECORDS


async def test_a_list_reads_many_decisions_of_one_half_batch_in_parts(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transaction_queries, "DECISIONS_AT_ONCE", 30)
    await instant.create_topic(queue_count=1)
    # Decide in reverse, so that the first record listed was decided last. One stays in doubt.
    half = await decided_singly(instant, 1, list(range(RECORDS - 1, 0, -1)))
    with Reads(instant, half.shard) as reads:
        shown = await listed(instant, limit=1_000)
    assert max(reads.by_turn.values()) <= 30
    assert [each.state for each in shown] == [IN_DOUBT, *[COMMITTED, ROLLED_BACK] * (RECORDS // 2 - 1), COMMITTED]
    assert [each.decided_by for each in shown[1:]] == [f"operator han: {record}" for record in range(1, RECORDS)]
    assert [each.decided_time_ms > 0 for each in shown] == [False, *[True] * (RECORDS - 1)]


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("only", ["in_doubt", "unanswered"])
async def test_a_list_of_what_is_in_doubt_reads_no_decisions(instant: Running, only: str) -> None:
    await instant.create_topic(queue_count=1)
    half = await decided_singly(instant, 1, list(range(RECORDS - 1)))
    shard = instant.host.shards[half.shard]
    for _ in range(UNANSWERED_MAX):
        later_ms = shard.clock_ms + 3_600_000
        await shard.propose(RecordChecks((CheckSent(half.index, half.batch, later_ms),)))
    with Reads(instant, half.shard) as reads:
        shown = await listed(instant, **{only: True})
        report = await instant.admin.GetShard(A.GetShardRequest(shard=half.shard), timeout=SECONDS)
    assert [each.transaction_id for each in shown] == [id_of(RECORDS - 1)]
    assert report.shard.oldest_in_doubt_time_ms == shown[0].prepared_time_ms
    assert reads.by_turn.total() == 0


async def test_the_decision_of_one_transaction_is_searched_in_pages(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transaction_queries, "DECISIONS_AT_ONCE", 30)
    await instant.create_topic(queue_count=1)
    half = await decided_singly(instant, 1, list(range(RECORDS)))
    last = id_of(RECORDS - 1)
    again = A.DecideTransactionRequest(transaction_id=last, commit=True, operator="leia", reason="so it is")
    with Reads(instant, half.shard) as reads:
        shown = [
            await instant.admin.GetTransaction(A.GetTransactionRequest(transaction_id=last), timeout=SECONDS),
            await instant.admin.GetMessage(A.GetMessageRequest(message_id=last), timeout=SECONDS),
            await instant.admin.DecideTransaction(again, timeout=SECONDS),
        ]
    assert [each.transaction.decided_by for each in shown] == [f"operator han: {RECORDS - 1}"] * 3
    assert shown[0].events[1].text == f"commit: {RECORDS - 1}"
    assert max(reads.by_turn.values()) <= 30


async def every_page(node: Running, **asked: object) -> list[list[admin_pb2.Transaction]]:
    pages, after = [], b""
    while not pages or after:
        request = A.ListTransactionsRequest(after=after, **asked)
        reply = await node.admin.ListTransactions(request, timeout=SECONDS)
        pages.append(list(reply.transactions))
        after = reply.next
    return pages


@pytest.mark.long
async def test_pages_have_no_gaps_or_duplicates(instant: Running) -> None:
    await instant.create_topic(queue_count=1)
    for sequence in (1, 2, 3):
        await decided_singly(instant, sequence, list(range(RECORDS)))
    pages = await every_page(instant, limit=130)
    assert [len(page) for page in pages] == [130, 130, 130, 130, 80]
    shown = [(each.transaction_id, each.decided_by) for page in pages for each in page]
    records = [(sequence, record) for sequence in (1, 2, 3) for record in range(RECORDS)]
    assert shown == [(id_of(record, sequence=sequence), f"operator han: {record}") for sequence, record in records]


async def test_a_filter_that_matches_little_is_answered_in_parts(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transaction_queries, "HALVES_AT_ONCE", 2)
    monkeypatch.setattr(transactions, "HALVES_SCANNED_MAX", 2)
    await instant.create_topic(queue_count=1)
    for sequence in range(1, 6):
        await prepare(instant, "x", sequence=sequence)
    pages = await every_page(instant, limit=2, producer_group="nobody")
    assert len(pages) > 2
    assert not any(pages)
    # Each chunk starts at the previous chunk's last half batch, which may have more to list.
    found = [each.transaction_id for page in await every_page(instant, limit=2) for each in page]
    assert found == [id_of(0, sequence=sequence) for sequence in range(1, 6)]
