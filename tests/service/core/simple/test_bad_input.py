"""Invalid requests, and ids and receipts that are damaged, forged or stale, get a named error and change nothing."""

import re
from functools import partial
from types import SimpleNamespace

import grpc
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from tallymq.proto import broker_pb2 as pb
from tallymq.proto.broker_logic.batches import RECORD_BYTES_MAX
from tallymq.proto.broker_logic.errors import Refused
from tallymq.proto.broker_logic.model import Handle
from tallymq.proto.refusals import BY_NAME
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.simple.model import Message
from tallymq.service.core.simple.tokens import Tokens
from tallymq.service.server.node import now_ms
from tests.service.core.simple.calls import (
    ack,
    checks,
    commit,
    create_topic,
    extend,
    failure,
    keyed,
    message,
    nack,
    prepare,
    receive,
    receive_all,
    rollback,
    send,
)
from tests.support.service.running import running
from tests.support.waiting import until

BAD_MESSAGES = [
    ("MISSING_FIELD", message(topic="")),
    ("ILLEGAL_NAME", message(topic="a b")),
    ("UNKNOWN_TOPIC", message(topic="nowhere")),
    ("KEY_MISSING", message(topic="ledger")),
    ("KEY_TOO_LONG", message(key="é" * 513)),
    ("TAG_TOO_LONG", message(tag="é" * 128)),
    ("TOO_MANY_HEADERS", message(headers={str(number): "" for number in range(129)})),
    ("ILLEGAL_HEADER_NAME", message(headers={"": "a"})),
    ("HEADERS_TOO_LARGE", message(headers={"a": "b" * 32_768})),
    ("BATCH_TOO_LARGE", message(bytes(RECORD_BYTES_MAX - 10))),
    ("OUT_OF_RANGE", message(delivery_time_ms=-1)),
    ("DELIVERY_TIME_TOO_FAR", message(delivery_time_ms=now_ms() * 1_000)),
]


async def rejected(node, cases):
    """Assert that each call fails definitely with its error, and that together they change nothing."""
    before = node.state()
    for number, (name, call) in enumerate(cases):
        assert await failure(call()) == (name, True), number
    assert node.state() == before


async def test_one_bad_message_keeps_the_whole_call_from_being_stored(node, stub):
    await create_topic(node.admin, "ledger", ordered=True)
    for call in (send, prepare):
        await rejected(node, [(name, partial(call, stub, *keyed(20), bad)) for name, bad in BAD_MESSAGES])


async def test_malformed_and_oversized_requests_change_nothing(node, stub):
    await send(stub, message())
    (leased,) = await receive_all(stub, 1)
    raw = node.channel.unary_unary("/tallymq.v1.Broker/Send")
    await rejected(
        node,
        [
            ("MALFORMED_REQUEST", lambda: raw(b"\xff" * 20)),
            ("MALFORMED_REQUEST", lambda: raw(b"\x0a\x00" * 2_000_000)),
            ("MALFORMED_REQUEST", lambda: raw(b"\x0a\x03\x0a\x01\xff")),
            ("TOO_MANY_ITEMS", lambda: send(stub)),
            ("TOO_MANY_ITEMS", lambda: send(stub, *keyed(1_001))),
            ("TEXT_TOO_LONG", lambda: send(stub, message(), request_id="r" * 256)),
            ("MALFORMED_REQUEST", lambda: send(stub, message(), request_id="r\x001")),
            ("MISSING_FIELD", lambda: prepare(stub, *keyed(20), group="")),
            ("OUT_OF_RANGE", lambda: prepare(stub, *keyed(20), check_after_ms=1)),
            ("ILLEGAL_NAME", lambda: checks(stub, "a b").read()),
            ("MISSING_FIELD", lambda: receive(stub, group="")),
            ("UNKNOWN_TOPIC", lambda: receive(stub, "nowhere", "new-group")),
            ("OUT_OF_RANGE", lambda: receive(stub, max_messages=1_001)),
            ("OUT_OF_RANGE", lambda: receive(stub, wait_ms=60_001)),
            ("OUT_OF_RANGE", lambda: receive(stub, lease_ms=1)),
            ("MALFORMED_REQUEST", lambda: receive(stub, "t" * 5_000)),
            ("TOO_MANY_ITEMS", lambda: ack(stub)),
            ("TOO_MANY_ITEMS", lambda: ack(stub, *[leased] * 1_001)),
            ("OUT_OF_RANGE", lambda: nack(stub, leased, delay_ms=86_400_001)),
            ("OUT_OF_RANGE", lambda: extend(stub, leased, lease_ms=1)),
        ],
    )


async def test_a_too_large_transaction_is_refused_in_the_callers_words_before_a_part_is_stored(node, stub):
    await create_topic(node.admin, "ledger", 1_024, ordered=True)
    before = node.state()
    for count, words in (
        (1_001, "TOO_MANY_ITEMS: This transaction has 1,001 messages; the limit is 1,000"),
        (20_000, "MALFORMED_REQUEST.*A transaction has at most 1,000 messages"),
    ):
        with pytest.raises(grpc.aio.AioRpcError, match=words):
            await prepare(stub, *keyed(count, "ledger"))
    assert node.state() == before
    assert len((await prepare(stub, *keyed(1_000, "ledger"))).message_ids) == 1_000


async def test_text_that_is_not_unicode_is_rejected(node):
    for bad in ({"key": "\udcff"}, {"tag": "\udcff"}, {"headers": {"\udcff": ""}}, {"headers": {"a": "\udcff"}}):
        with pytest.raises(Refused, match="MALFORMED_REQUEST"):
            await node.node.parts.core.simple.send(Principal(), [Message("orders", **bad)])


async def test_damaged_and_forged_transaction_ids_change_nothing(node, stub, monkeypatch):
    # A check or a participant's inquiry that falls due would change the state.
    monkeypatch.setattr("tallymq.service.core.simple.produce.INQUIRY_AFTER_MS", 3_600_000)
    prepared = await prepare(stub, *keyed(20), check_after_ms=3_600_000)
    tokens = Tokens(node.node.parts.core.cluster_name)
    group, handle = tokens.transaction(prepared.transaction_id)
    cases = [
        ("MISSING_FIELD", ""),
        ("ILLEGAL_TRANSACTION_ID", prepared.id),
        ("ILLEGAL_TRANSACTION_ID", prepared.transaction_id[:-1]),
        ("ILLEGAL_TRANSACTION_ID", "A" * 500_000),
        ("ILLEGAL_TRANSACTION_ID", tokens.receipt(group, "orders", 0, 1, 0)),
        ("ILLEGAL_TRANSACTION_ID", Tokens("another-cluster").transaction_id(group, handle)),
        ("ILLEGAL_NAME", tokens.transaction_id("a*b", handle)),
        ("FOREIGN_HANDLE", tokens.transaction_id("other", handle)),
        ("WRONG_HANDLE", tokens.transaction_id(group, replace(handle, shard=65_535))),
        ("WRONG_HANDLE", tokens.transaction_id(group, replace(handle, record=65_535))),
        ("WRONG_HANDLE", tokens.transaction_id(group, replace(handle, instance=1))),
        ("NOT_COORDINATOR", tokens.transaction_id(group, replace(handle, record=1))),
        ("HANDLE_EXPIRED", tokens.transaction_id(group, replace(handle, index=(1 << 64) - 1, batch=(1 << 32) - 1))),
    ]
    for call in (commit, rollback):
        await rejected(
            node, [(name, partial(call, stub, SimpleNamespace(transaction_id=text))) for name, text in cases]
        )


async def test_damaged_and_forged_receipts_change_nothing(node, stub):
    await send(stub, message())
    (leased,), tokens = await receive_all(stub, 1), Tokens(node.node.parts.core.cluster_name)
    cases = [
        ("ILLEGAL_RECEIPT", [leased.receipt, leased.id]),
        ("ILLEGAL_RECEIPT", [leased.receipt, leased.receipt.swapcase()]),
        ("MISSING_FIELD", [leased.receipt, ""]),
        ("UNKNOWN_GROUP", [tokens.receipt("other", "orders", leased.queue, 1, 0)]),
        ("UNKNOWN_TOPIC", [tokens.receipt("readers", "nowhere", 0, 1, 0)]),
        ("UNKNOWN_QUEUE", [tokens.receipt("readers", "orders", 65_535, 1, 0)]),
        ("OUT_OF_RANGE", [tokens.receipt("readers", "orders", 0, 1, (1 << 64) - 1)]),
        ("LEASE_LOST", [tokens.receipt("readers", "orders", leased.queue, (1 << 64) - 1, 0)]),
    ]
    for call in (ack, nack, extend):
        await rejected(
            node,
            [(name, partial(call, stub, *[pb.ReceivedMessage(receipt=t) for t in texts])) for name, texts in cases],
        )


@settings(max_examples=50)
@given(st.data())
@pytest.mark.long
def test_a_token_is_url_safe_and_any_changed_character_is_detected(data):
    tokens, handle = Tokens("c"), Handle(4_095, (1 << 63) - 1, 7, 16_383, (1 << 64) - 1, 9)
    token = tokens.transaction_id("tenant/" + "g" * data.draw(st.integers(1, 248)), handle)
    assert re.fullmatch(r"[A-Za-z][A-Za-z0-9_-]+", token)
    assert tokens.transaction(token + "\n")[1] == handle
    at = data.draw(st.integers(0, len(token) - 1))
    other = data.draw(st.text(max_size=2).filter(lambda text: text.strip() != token[at]))
    with pytest.raises(Refused, match="ILLEGAL_TRANSACTION_ID"):
        tokens.transaction(token[:at] + other + token[at + 1 :])


async def test_the_status_text_has_the_code_the_name_the_message_and_the_hint(stub):
    call = send(stub, message(), message(key="k" * 1_025))
    assert await call.code() == grpc.StatusCode.INVALID_ARGUMENT
    row = BY_NAME["KEY_TOO_LONG"]
    assert await call.details() == f"TMQ-PROTO-012 KEY_TOO_LONG: {row.message} (messages[1]: 1025 bytes) {row.hint}"


async def test_long_polls_and_check_streams_are_limited(tmp_path):
    async with running(tmp_path, instant=True, sessions_max="1", subscriptions_max="1") as node:
        await create_topic(node.admin)
        stream = checks(node.simple)
        poll = node.simple.Receive(pb.ReceiveRequest(topic="orders", consumer_group="readers", wait_ms=60_000))
        await until(lambda: node.node.parts.data.draining.in_flight == 2)
        for call in (checks(node.simple).read(), receive(node.simple)):
            assert await failure(call) == ("TOO_MANY_STREAMS", True)
        assert stream.cancel()
        assert poll.cancel()
