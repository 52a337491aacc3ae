"""Handlers that take a dataclass or pydantic model by annotation, and those that must still get a Message."""

import functools
import sqlite3
from collections.abc import Sequence
from dataclasses import dataclass
from decimal import Decimal
from typing import TYPE_CHECKING, Annotated, Any, Literal

import pydantic
import pytest

import tallymq
from tallymq import AsyncTally, ConfigurationError, Retry, Tally
from tallymq._consume.signature import signature_of
from tests.support.sdk.banks import balance
from tests.support.waiting import wait_for

if TYPE_CHECKING:
    from tallymq import Message, Missing


@dataclass
class Transfer:
    amount: Decimal


class Opened(pydantic.BaseModel):
    kind: Literal["opened"]


class Closed(pydantic.BaseModel):
    kind: Literal["closed"]


def passing_on(handler):
    @functools.wraps(handler)
    def wrapper(*args, **kwargs):
        return handler(*args, **kwargs)

    return wrapper


def decoding(handler):
    @functools.wraps(handler)
    def wrapper(*args):
        return handler(args[0].as_(Transfer), *args[1:])

    return wrapper


def annotated(annotation):
    def handler(first): ...

    handler.__annotations__ = {"first": annotation}
    return handler


def take(transfer: Transfer, extra=None): ...


class Service:
    def __call__(self, transfer: Transfer): ...

    @passing_on
    def method(self, transfer: Transfer): ...


class DecoratedService:
    @passing_on
    def __call__(self, transfer: Transfer): ...


@pytest.mark.parametrize("handler", [take, annotated(Transfer), functools.partial(take, extra=1), Service()])
def test_the_model_is_found_in_any_callable(handler):
    assert signature_of(handler, batch=False).model is Transfer


@pytest.mark.parametrize(
    "annotation",
    [
        *("Message", "tallymq.Message", "list[Message]", "Message | Transfer", "Any", "object", "dict", "bytes"),
        *("Missing", "list[Missing]", "not Python at all", "1 / 0", tallymq.ReceivedMessage, Any, None, 7, []),
    ],
    ids=str,
)
@pytest.mark.parametrize("batch", [False, True])
def test_other_annotations_get_the_message(annotation, batch):
    assert signature_of(annotated(annotation), batch=batch).model is None


@pytest.mark.parametrize(
    "handler", [passing_on(take), functools.partial(passing_on(take)), Service().method, DecoratedService()]
)
def test_a_decorated_handler_gets_a_model_only_on_request(handler):
    models = [signature_of(handler, batch=False, decode=decode).model for decode in (None, False, True)]
    assert models == [None, None, Transfer]


def test_a_decorator_that_decodes_the_message_itself_still_gets_it(memory_broker, caplog):
    sent, got = Transfer(Decimal(5)), []

    def handle(transfer: Transfer):
        got.append(transfer)

    with Tally(memory_broker.url) as tally:
        tally.consumer("t", group="a", decode=False)(decoding(handle))
        tally.consumer("t", group="b", decode=True)(passing_on(handle))
        assert not caplog.text
        tally.consumer("t", group="c")(decoding(handle))
        assert "Pass decode=True" in caplog.text
        tally.start()
        tally.publish("t", sent)
        memory_broker.wait_until_idle()
    assert got == [sent] * 3


def test_an_undefined_model_is_warned_of_but_an_undefined_message_is_not(memory_broker, caplog):
    Tally(memory_broker.url).consumer("t", group="a")(annotated("missing.Message"))
    assert not caplog.text
    Tally(memory_broker.url).consumer("t", group="a")(annotated("Missing"))
    assert "Missing cannot be evaluated" in caplog.text


def test_a_model_that_cannot_work_is_rejected_at_registration(memory_broker):
    @dataclass
    class Broken:
        field: Missing

    tally = Tally(memory_broker.url)
    with pytest.raises(ConfigurationError, match="Missing"):
        tally.consumer("t", group="g")(annotated(Broken))
    with pytest.raises(ConfigurationError, match="must annotate"):
        tally.consumer("t", group="g", decode=True)(annotated("Message"))
    with pytest.raises(ConfigurationError, match="takes a list"):
        tally.consumer("t", group="g", batch=5)(take)


def test_a_handler_takes_a_local_model_with_the_message_and_the_database(memory_broker, path):
    @dataclass
    class Credit:
        amount: int

    keys = []
    with Tally(memory_broker.url, inbox=lambda: sqlite3.connect(path, timeout=30)) as tally:

        @tally.consumer("t", group="a")
        def message_first(credit: Credit, message: Message, db: Missing):
            keys.append(message.key)
            db.execute("UPDATE account SET balance = balance + ?", [credit.amount])

        @tally.consumer("t", group="b")
        def database_first(credit: Credit, db, message: Message):
            message_first(credit, message, db)

        tally.start()
        tally.publish("t", Credit(5), key="k")
        memory_broker.wait_until_idle()
    assert (keys, balance(path)) == (["k", "k"], 1_010)


def test_a_body_that_does_not_fit_is_retried_and_spares_its_batch(memory_broker, caplog):
    seen = {}
    with Tally(memory_broker.url) as tally:
        tally.admin.create_topic("t", queues=1)
        for body in (Transfer(Decimal(1)), {"amount": "secret"}, b"\xff", Transfer(Decimal(2))):
            tally.publish("t", body)

        @tally.consumer("t", group="g", batch=10, concurrency=1, retry=Retry(3, "1ms"))
        def handle(transfers: Sequence[Transfer], messages: list[Message]):
            seen.update((message.offset, each.amount) for each, message in zip(transfers, messages, strict=True))

        tally.start()
        wait_for("the dead letters", lambda: len(memory_broker.dead_letters("t", "g")) == 2)
        memory_broker.wait_until_idle()
    assert seen == {0: Decimal(1), 3: Decimal(2)}
    letters = sorted(memory_broker.dead_letters("t", "g"), key=lambda each: each.message.offset)
    assert [each.attempts for each in letters] == [3, 3]
    assert "not a valid Transfer: Invalid decimal string at $.amount" in letters[0].reason
    assert "dead letter" in caplog.text
    assert "secret" not in caplog.text + letters[0].reason


async def test_an_async_handler_takes_a_union_of_pydantic_models(memory_broker):
    seen = []
    async with AsyncTally(memory_broker.url) as tally:

        @tally.consumer("t", group="g")
        async def handle(event: Annotated[Opened | Closed, pydantic.Field(discriminator="kind")]):
            seen.append(event)

        await tally.start()
        await tally.publish("t", {"kind": "closed"})
        await memory_broker.until_idle()
    assert seen == [Closed(kind="closed")]
