"""Application values go into a body and come back out with as_(); keys, delays and URLs as people write them."""

import copy
import enum
import json
import sqlite3
import traceback
import uuid
from contextlib import closing
from dataclasses import dataclass, field, replace
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from types import MappingProxyType
from typing import Annotated

import aiosqlite
import pydantic
import pytest
from multidict import MultiDict
from sqlalchemy import create_engine
from sqlalchemy.orm import sessionmaker

from tallymq import AsyncTally, ConfigurationError, DecodeError, HalfMessage, Message, RetryLater, Tally, exceptions
from tallymq._base.decoding import decode
from tallymq._base.encoding import encode_body
from tallymq._base.records import outgoing, readable
from tallymq.memory import Broker
from tallymq.proto import messaging_pb2
from tests.support.waiting import wait_for

NOW = datetime(2031, 5, 6, 7, 8, 9, 120_000, tzinfo=UTC)
ID = uuid.UUID(int=255)
SECRET = "4111-1111"


class State(enum.Enum):
    PAID = "paid"


class Colour(enum.StrEnum):
    RED = "red"


class Level(enum.IntEnum):
    HIGH = 3


@dataclass(frozen=True, slots=True)
class Line:
    price: Decimal
    state: State = State.PAID


@dataclass
class Order:
    id: uuid.UUID
    lines: list[Line]
    totals: dict[date, Decimal] = field(default_factory=dict)
    parent: "Order | None" = None  # noqa: UP037 - programs quote it

    def __post_init__(self) -> None:
        if len(self.lines) > 2:
            raise ValueError(f"too many: {SECRET}")


class Customer(pydantic.BaseModel, strict=True, extra="forbid"):
    full_name: str = pydantic.Field(alias="fullName")
    since: datetime = NOW
    limits: dict[str, Decimal] = {}


@pydantic.dataclasses.dataclass
class Stock:
    count: Annotated[int, pydantic.Field(ge=0)]


@dataclass
class Invoice:
    customer: Customer | None


def message(body: object, kind: type = Message, encoder=None, **options: object) -> Message:
    facts = readable(messaging_pb2.Record.FromString(outgoing("t", body, None, encoder, **options).record))
    own = {"offset": 0, "visible_time": NOW} if kind is Message else {"prepared_time": NOW}
    return kind(id="m", topic="t", queue=0, attempt=1, **facts, **own)


def fractions(value: object) -> object:
    if isinstance(value, Fraction):
        return [value.numerator, value.denominator]
    raise TypeError


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (Decimal("12345678901234567890.10"), "12345678901234567890.10"),
        (ID, "00000000-0000-0000-0000-0000000000ff"),
        (NOW, "2031-05-06T07:08:09.120000+00:00"),
        (NOW.replace(tzinfo=None), "2031-05-06T07:08:09.120000"),
        (NOW.date(), "2031-05-06"),
        (time(7, 8), "07:08:00"),
        (timedelta(days=1, seconds=30.5), "P1DT30.5S"),
        (timedelta(seconds=-10), "-PT10S"),
        (timedelta(0), "PT0S"),
        (State.PAID, "paid"),
    ],
    ids=repr,
)
def test_a_scalar_round_trips_alone_nested_and_as_a_key(value: object, expected: str) -> None:
    kind = type(value)
    assert (message(value).json(), message(value).as_(kind)) == (expected, value)
    nested = message({value: (value, None)})
    assert nested.json() == {expected: [expected, None]}
    assert nested.as_(dict[kind, list[kind | None]]) == {value: [value, None]}


@pytest.mark.parametrize("kind", [Message, HalfMessage])
@pytest.mark.parametrize(
    ("value", "target"),
    [
        (Order(ID, [Line(Decimal("1.10"))], {NOW.date(): Decimal(1)}, Order(ID, [])), Order),
        (Customer(fullName="李雷", limits={"day": Decimal("0.10")}), Customer),
        (Invoice(Customer(fullName="Li")), Invoice),
        ([Customer(fullName="Li"), Stock(1)], list[Customer | Stock]),
        (None, Order | None),
        (1, Annotated[int, []]),
        ("not JSON", str),
        ('"quoted"', str),
        (Colour.RED, Colour),
        (Level.HIGH, Level),
        (b"\xff", bytes),
    ],
)
def test_as_returns_what_was_published(value: object, target: object, kind: type) -> None:
    decoded = message(value, kind).as_(target)
    assert (decoded, type(decoded)) == (value, type(value))


@pytest.mark.parametrize(
    ("body", "target", "reason"),
    [
        ({"lines": []}, Order, "Object missing required field `id` at $"),
        ({"id": SECRET, "lines": []}, Order, "Invalid UUID at $.id"),
        ({"id": ID, "lines": SECRET}, Order, "Expected `array`, got `str` at $.lines"),
        ([{"price": "1", "state": SECRET}], list[Line], "Invalid enum value at $[0].state"),
        ({"id": ID, "lines": [{"price": "1"}] * 3}, Order, "Invalid value at $"),
        ({SECRET: SECRET}, dict[str, int], "Expected `int`, got `str` at $[...]"),
        (SECRET, Order | dict[str, int] | None, None),
        (f"x{SECRET}", Order, "It is not valid JSON"),
        ({"fullName": "Li", SECRET: 1}, Customer, "extra_forbidden at $[...]"),
        ({"customer": {"fullName": "Li", "limits": {SECRET: SECRET}}}, Invoice, "at $.customer.limits[...]"),
        ({}, Customer, "missing at $.fullName"),
        ({"count": -1}, Stock, "greater_than_equal at $.count"),
        (SECRET, Customer, "json_invalid at $"),
    ],
)
def test_a_body_that_does_not_fit_is_explained_without_quoting_it(body: object, target: object, reason: str) -> None:
    with pytest.raises(DecodeError if reason else TypeError) as raised:
        message(body).as_(target)
    assert (reason or "unions") in str(raised.value)
    assert SECRET not in "".join(traceback.format_exception(raised.value))


def test_plain_json_encodes_as_before_and_never_reaches_the_encoder() -> None:
    body = {1: (Level.HIGH, Colour.RED), None: 1e22, False: 2**70, 1.5: "é\u2028"}
    expected = '{"1":[3,"red"],"null":1e+22,"false":1180591620717411303424,"1.5":"é\u2028"}'
    assert encode_body(body, pytest.fail) == (expected.encode(), b"application/json")
    assert encode_body([body, Decimal(1)])[0] == f'[{expected},"1"]'.encode()


def test_the_encoder_is_asked_first_and_may_decline_or_return_a_whole_body() -> None:
    assert encode_body([Decimal("1.5")], float)[0] == b"[1.5]"
    assert encode_body(Line(Fraction(1, 2)), fractions)[0] == b'{"price":[1,2],"state":"paid"}'
    assert encode_body([Decimal(1)], lambda value: value)[0] == b'["1"]'
    assert encode_body(ID, lambda value: value.bytes) == (ID.bytes, b"")


def test_a_body_that_cannot_be_encoded_names_the_cause() -> None:
    cycle = Order(ID, [])
    cycle.parent = cycle
    for body, cause in (
        (cycle, "contains itself"),
        ({ID: 1, str(ID): 2}, "two keys"),
        ({Line(Decimal(1)): 1}, "dict key"),
        ([Fraction(1)], "type Fraction.*encoder="),
        (Order, "type type"),
    ):
        with pytest.raises(TypeError, match=cause):
            encode_body(body)


@pytest.mark.parametrize("encoder", ["myapp.encode", json.JSONEncoder])
def test_an_encoder_that_is_no_function_is_rejected_at_once(encoder: object) -> None:
    with pytest.raises(ConfigurationError, match="function of one value"):
        Tally(encoder=encoder)


def test_the_encoder_applies_to_every_publish_method(memory_broker: Broker, path: Path) -> None:
    memory_broker.create_topic("t")
    engine = create_engine(f"sqlite:///{path}")
    sessions = sessionmaker(engine)
    with Tally(memory_broker.url, group="bank", checker=f"sqlite:///{path}", encoder=fractions) as tally:
        tally.publish("t", Fraction(1, 7))
        tally.prepare("t", Fraction(2, 7)).commit()
        with closing(sqlite3.connect(path)) as connection, tally.transaction(connection) as transaction:
            transaction.publish("t", Fraction(3, 7))
        tally.bind(sessions)
        with sessions.begin() as session:
            tally.publish(session, "t", Fraction(4, 7))
    engine.dispose()
    assert sorted(each.json() for each in memory_broker.messages("t")) == [[1, 7], [2, 7], [3, 7], [4, 7]]


async def test_the_encoder_applies_to_the_async_client(memory_broker: Broker, path: Path) -> None:
    memory_broker.create_topic("t")
    async with AsyncTally(memory_broker.url, group="bank", checker=f"sqlite:///{path}", encoder=fractions) as tally:
        await tally.publish("t", Fraction(1, 7))
        await (await tally.prepare("t", Fraction(2, 7))).commit()
        async with aiosqlite.connect(path) as connection, tally.transaction(connection) as transaction:
            transaction.publish("t", Fraction(3, 7))
    assert sorted(each.json() for each in memory_broker.messages("t")) == [[1, 7], [2, 7], [3, 7]]


def test_a_handler_gets_a_binary_key_intact_after_the_delay(memory_broker: Broker) -> None:
    memory_broker.create_topic("t")
    seen: list[Message] = []
    with Tally(memory_broker.url) as tally:
        tally.consumer("t", group="g")(lambda received: seen.append(received))
        tally.start()
        assert tally.publish("t", Line(Decimal(2)), key=b"\xfe", delay=timedelta(hours=1)).offset is None
        memory_broker.advance(3_601)
        (received,) = wait_for("the delayed message", lambda: seen)
    assert (received.key_bytes, received.key, received.as_(Line)) == (b"\xfe", "\ufffd", Line(Decimal(2)))
    assert replace(received, body=b"").key_bytes == b"\xfe"


def test_a_message_constructed_without_key_bytes_derives_them() -> None:
    common = ("m", "t", 0, "é", "", (), {}, b"", 0, None, 1)
    assert Message(*common, 5, NOW, 6).key_bytes == HalfMessage(*common, NOW).key_bytes == "é".encode()


def test_a_delay_counts_from_the_call_and_is_validated() -> None:
    before = datetime.now(UTC).timestamp()
    due = outgoing("t", b"", delay=timedelta(days=366)).delivery_time_ms / 1000 - 366 * 86_400
    assert before - 0.001 <= due <= datetime.now(UTC).timestamp() + 0.001
    assert {outgoing("t", b"", delay=delay).delivery_time_ms for delay in (timedelta(0), timedelta.min)} == {0}
    with pytest.raises(exceptions.DeliveryTimeTooFar):
        outgoing("t", b"", delay=timedelta.max)
    for options in ({"delay": 5}, {"deliver_at": timedelta(1)}, {"delay": timedelta(1), "deliver_at": NOW}):
        with pytest.raises(TypeError, match="delay"):
            outgoing("t", b"", **options)


def test_retry_later_takes_seconds_or_a_timedelta() -> None:
    minute = timedelta(minutes=1)
    for error in (RetryLater(60), RetryLater(delay_s=60.0), RetryLater(minute), RetryLater(delay=minute)):
        assert error.delay_s == 60
    copied = copy.copy(RetryLater(minute, "busy"))
    assert (copied.delay_s, str(copied)) == (60, "busy")
    for wrong in ("5", None, float("inf"), float("nan")):
        with pytest.raises(TypeError, match="one delay"):
            RetryLater(wrong)


@pytest.mark.parametrize("space", [" ", "\u00a0", "\u202f", "\r\n", "\ufeff", "\u200b"], ids=ascii)
def test_spaces_around_a_url_and_its_addresses_are_ignored(space: str, memory_broker: Broker) -> None:
    assert Tally(f"{space}tally://a:1{space},{space}b/{space}").settings.addresses == ("a:1", "b:7070")
    assert Tally(f"{space}{memory_broker.url}{space}").settings.transport.owner is memory_broker


def test_a_pydantic_model_reads_a_decimal_exactly_from_a_json_number():
    class Invoice(pydantic.BaseModel):
        net_amount: Decimal | None = pydantic.Field(alias="netAmount")
        taxes: dict[str, Decimal]
        note: object

    long = "12345678901234567.89"
    invoice = decode(f'{{"netAmount": {long}, "taxes": {{"vat": {long}}}, "note": {long}}}'.encode(), Invoice)
    assert invoice.net_amount == Decimal(long)
    assert invoice.taxes == {"vat": Decimal(long)}
    assert invoice.note == float(long)


def test_any_mapping_encodes_as_a_dict_does() -> None:
    body = {ID: {"price": Decimal(1)}}
    assert encode_body(MappingProxyType({ID: MappingProxyType(body[ID])})) == encode_body(body)


def test_a_mapping_that_repeats_a_key_is_refused() -> None:
    with pytest.raises(TypeError, match="MultiDict"):
        encode_body(MultiDict([("tag", 1), ("tag", 2)]))
