"""`derived_from` gives a handler's messages their ids, and its misuse stores nothing."""

import json
from pathlib import Path

from tallymq.proto.derived_ids import cause_text
from tallymq.proto.headers import DERIVED_HEADER, header_of
from tallymq.proto.messaging_pb2 import Record
from tallymq.service.core.simple.model import Message
from tallymq.service.core.simple.records import encode_records
from tests.service.core.simple.calls import failure, message, receive, receive_all, send

CAUSE = cause_text("shop", "a" * 32, 0)


def test_the_broker_derives_the_ids_of_the_client_vectors():
    vectors = json.loads((Path(__file__).parents[4] / "proto/client_vectors.json").read_text("utf-8"))
    for each in vectors["messages"]:
        derived_from = f"{cause_text(each['group'], each['cause'], 0)}:{each['number']}"
        given = Message(each["topic"], bytes.fromhex(each["body"]), each["key"], each["tag"], derived_from=derived_from)
        (encoded,) = encode_records([given], each["born_time_ms"])
        assert header_of(Record.FromString(encoded), DERIVED_HEADER) == each["derived_header"]


async def test_a_misused_cause_is_refused(stub):
    wrong = [[message(derived_from=each)] for each in (CAUSE, f"{CAUSE}:0", f"{CAUSE}:01", "undefined:1", "a" * 32)]
    wrong.append([message(body, derived_from=f"{CAUSE}:1") for body in "ab"])
    wrong.append([message(headers={DERIVED_HEADER: f"{CAUSE}:1"})])
    for messages in wrong:
        assert await failure(send(stub, *messages)) == ("MALFORMED_REQUEST", True)
    full = message(derived_from=f"{CAUSE}:1", headers=dict.fromkeys(map(str, range(128)), ""))
    assert await failure(send(stub, full)) == ("TOO_MANY_HEADERS", True)
    assert await receive(stub) == []


async def test_the_hash_tells_messages_with_one_derived_id_apart(stub):
    for key, body in (("", "a"), ("", "a"), ("", "b"), ("k", "a")):
        await send(stub, message(body, key=key, derived_from=f"{CAUSE}:1"))
    await send(stub, message("not derived"))
    received = await receive_all(stub, 5)
    assert len({each.derived_hash for each in received if each.outbox_id}) == 3
    assert [each.derived_hash for each in received if not each.outbox_id] == [""]


async def test_calls_may_alternate_with_those_of_an_older_server(stub):
    await send(stub, message(headers={"z": "1"}), request_id="r")
    assert (await send(stub, message(headers={"z": "1"}, derived_from=f"{CAUSE}:1"), request_id="r")).duplicate
    await send(stub, message(derived_from=":1"), message(derived_from=":1"))
    assert [each.outbox_id for each in await receive_all(stub, 3)] == [""] * 3
