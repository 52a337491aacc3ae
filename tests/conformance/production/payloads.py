"""The scenarios for payloads that cross languages."""

import json
import time
from datetime import datetime
from decimal import Decimal

from tests.conformance.production.sagas import refuse_call
from tests.conformance.production.steps import expect_committed, logged_texts
from tests.conformance.rig import Rig, expect, scenario

TEXTS = ('paid: 李雷 "🙂"\n', "42", '"quoted"')
"""The last two are also JSON, and must stay text."""
VALUES = {
    "name": "李雷",
    "id": "9007199254740993123",
    "amount": "12345678901234567.89",
    "time": "2030-01-02T03:04:05.678Z",
}
ENCODINGS = {
    "as-python": '{"name":"李雷","id":9007199254740993123,"amount":"12345678901234567.89",'
    '"time":"2030-01-02T03:04:05.678000+00:00"}',
    "as-java": '{"name":"李雷","id":9007199254740993123,"amount":12345678901234567.89,'
    '"time":"2030-01-02T03:04:05.678Z"}',
    "with-an-offset": '{"name": "\\u674e\\u96f7", "id": 9007199254740993123, "amount": 12345678901234567.89,'
    ' "time": "2030-01-02T11:04:05.678+08:00"}',
}


def meaning_of(values: dict) -> dict[str, object]:
    return {
        "name": values["name"],
        "id": int(values["id"]),
        "amount": Decimal(values["amount"]),
        "time": datetime.fromisoformat(values["time"]),
    }


def sent_body(rig: Rig, **payload: object) -> bytes:
    expect_committed(rig.program.call("send", topic=rig.broker.outgoing, key="sent", **payload))
    return rig.broker.stored(rig.broker.outgoing)[-1].body


def received(rig: Rig, label: str, body: str | bytes, **options: object) -> dict:
    """Return the event of the handler that gets this body."""
    rig.broker.tally.publish(rig.broker.incoming, body, key=label, **options)
    handler = rig.program.handler(label=label)
    handler.send("return")
    return handler.event


@scenario("serialization-json-between-languages")
def text_stays_text(rig: Rig) -> None:
    rig.start(payload="text")
    for text in TEXTS:
        expect("the body", sent_body(rig, text=text), text.encode())
        expect("the text with a content type", received(rig, "typed", text)["text"], text)
        expect("the text without a content type", received(rig, "untyped", text.encode())["text"], text)


@scenario("serialization-json-between-languages")
def ids_decimals_and_times_stay_exact(rig: Rig) -> None:
    rig.start(payload="values")
    sent = json.loads(sent_body(rig, values=VALUES), parse_float=Decimal)
    expect("the values that were sent", meaning_of(sent), meaning_of(VALUES))
    expect("the JSON type of the id", type(sent["id"]), int)
    for label, body in ENCODINGS.items():
        for headers in ({}, {"content-type": "application/json"}):
            values = received(rig, label, body.encode(), headers=headers)["values"]
            expect(f"the values, encoded {label}", meaning_of(values), meaning_of(VALUES))


@scenario("serialization-json-between-languages")
def a_body_that_does_not_fit_is_retried_and_never_quoted(rig: Rig) -> None:
    broker = rig.broker
    broker.allow_attempts(2)
    rig.start(payload="values")
    broker.tally.publish(broker.incoming, VALUES | {"id": "secret"}, key="of-another-type")
    broker.tally.publish(broker.incoming, b"secret", key="not-json")
    rig.drain(refuse_call)
    letters = list(broker.admin.list_dead_letters(broker.group, broker.incoming))
    expect("the attempts of the dead letters", [letter.attempts for letter in letters], [2, 2])
    texts = [letter.reason for letter in letters] + logged_texts(rig)
    expect("the reasons and logs that quote a body", [text for text in texts if "secret" in text], [])


@scenario("serialization-json-between-languages")
def each_field_of_a_message_arrives(rig: Rig) -> None:
    topic = rig.broker.outgoing
    rig.start(topic="")
    fields = {
        "tag": "paid",
        "headers": {"note": '"李雷"'},
        "search_keys": ["order 17", '"韩梅梅"'],
        "priority": 7,
        "deliver_at_ms": int(time.time() * 1_000) + 3_000,
    }
    sender = rig.program.begin("full")
    expect("the error of a publish", sender.run("publish", topic=topic, key="k", label="full", fields=fields), None)
    sender.send("return")
    expect_committed(sender)
    rig.wait_for("the message", rig.published)
    (message,) = rig.broker.stored(topic)
    expect("the key", message.key, "k")
    expect("the tag", message.tag, "paid")
    # An earlier scenario may have set up tracing, which lasts as long as the program.
    headers = {name: value for name, value in message.headers.items() if name != "traceparent"}
    expect("the headers", headers, {"content-type": "application/json", **fields["headers"]})
    expect("the priority", message.priority, 7)
    assert message.visible_time_ms >= fields["deliver_at_ms"], "the message has come before its time"
    for key in fields["search_keys"]:
        expect(
            f"the messages with the search key {key}", len(rig.broker.admin.trace_message(key, topic=topic).messages), 1
        )
