"""CloudEvents, written and read by the official Python SDK."""

import json
from datetime import UTC, datetime

import pytest
from cloudevents.core.bindings.http import HTTPMessage, from_http_event, to_binary_event, to_structured_event
from cloudevents.core.v1.event import CloudEvent

from tests.service.fronts.http.client import Http

pytestmark = pytest.mark.sample(1, rest="long")

PUBLISH = "POST /v1/topics/orders/messages"
ATTRIBUTES = {
    "specversion": "1.0",
    "id": "order 7",
    "source": "/shop",
    "type": "com.example.paid",
    "subject": '韩 "100%" \\',
    "time": datetime(2031, 5, 6, 7, 8, 9, 120_000, UTC),
    "partitionkey": "customer-1",
}


async def received(http: Http, form: str) -> CloudEvent:
    path = "receive/binary" if form == "binary" else f"receive?format={form}"
    reply = await http.send(f"POST /v1/topics/orders/groups/{form}/{path}")
    return from_http_event(HTTPMessage(dict(reply.headers), reply.body))


@pytest.mark.parametrize("encode", [to_binary_event, to_structured_event])
@pytest.mark.parametrize(
    ("content_type", "data"),
    [
        ("application/json", {"amount": 100, "to": "韩"}),
        ("text/plain; charset=utf-8", '"quoted"'),
        ("application/octet-stream", b"\xff\x00"),
        (None, None),
    ],
    ids=["json", "text", "binary", "no data"],
)
async def test_an_event_comes_out_of_both_modes_as_it_went_in(http: Http, encode, content_type, data) -> None:
    event = CloudEvent(ATTRIBUTES | ({"datacontenttype": content_type} if content_type else {}), data)
    request = encode(event)
    await http.ok(PUBLISH, data=request.body, headers=request.headers)
    for form in ("binary", "cloudevents"):
        found = await received(http, form)
        assert (found.get_attributes(), found.get_data()) == (event.get_attributes(), data)
    (message,) = await http.receive()
    assert (message["key"], message["headers"]["ce-subject"]) == ("customer-1", ATTRIBUTES["subject"])


async def test_any_message_can_be_read_as_an_event(http: Http) -> None:
    sent = await http.ok(f"{PUBLISH}?key=k", data=b'{"a":1}')
    for form in ("binary", "cloudevents"):
        event = await received(http, form)
        assert ([event.get_id()], event.get_source()) == (sent["message_ids"], "/v1/topics/orders")
        assert (event.get_data(), event.get_extension("partitionkey")) == ({"a": 1}, "k")


async def test_a_batch_of_events_goes_in_and_comes_out_with_receipts(http: Http) -> None:
    base = {"specversion": "1.0", "source": "/shop", "type": "paid", "urgent": True, "subject": None}
    events = [base | {"id": str(number), "rank": number, "data": [number]} for number in range(3)]
    await http.ok(PUBLISH, json=events, headers={"Content-Type": "application/cloudevents-batch+json"})
    accept = {"Accept": "application/cloudevents-batch+json"}
    found = await http.ok("POST /v1/topics/orders/groups/billing/receive?max_messages=9", headers=accept)
    assert [(each["rank"], each["urgent"], each["data"]) for each in found] == [(str(n), "true", [n]) for n in range(3)]
    await http.ok("POST /v1/ack", json={"receipts": [each["tallymqreceipt"] for each in found]})


async def test_batched_events_show_the_copies_from_a_repeated_handler(http: Http) -> None:
    receive = "POST /v1/topics/orders/groups/billing/receive?max_messages=9&wait_ms=30000&format=cloudevents-batch"
    await http.ok(PUBLISH, data=b"order")
    (order,) = await http.ok(receive)
    for number in (1, 1, 2):
        await http.ok(f"{PUBLISH}?derived_from={order['tallymqcause']}:{number}", data=b"payment")
    first, copy, second = (each["tallymqdedupid"] for each in await http.ok(receive))
    assert first == copy != second
    assert order["tallymqdedupid"] == order["id"]


async def test_an_invalid_event_is_named_and_not_stored(http: Http) -> None:
    valid = {"specversion": "1.0", "id": "1", "source": "/shop", "type": "paid"}
    structured = {"Content-Type": "application/cloudevents+json; charset=utf-8"}
    for change in [
        {"id": ""},
        {"id": 1},
        {"specversion": "0.3"},
        {"time": "yesterday"},
        {"time": "2031-05-06T07:08:09"},
        {"time": "2031-05-06 07:08:09+0100"},
        {"Upper": "a"},
        {"nested": {}},
        {"data": 1, "data_base64": "AA=="},
        {"data_base64": "é"},
        {"datacontenttype": "text/plain", "data": {}},
    ]:
        reply = await http.send(PUBLISH, data=json.dumps(valid | change), headers=structured)
        assert reply.problem == (400, "INVALID_CLOUD_EVENT"), change
    assert (await http.send(PUBLISH, headers={"ce-id": "1"})).problem == (400, "INVALID_CLOUD_EVENT")
    avro = {"Content-Type": "application/cloudevents+avro"}
    assert (await http.send(PUBLISH, headers=avro)).problem == (415, "UNSUPPORTED_MEDIA_TYPE")
    assert await http.receive() == []
