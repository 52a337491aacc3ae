"""Annotations may name what exists only for a type checker, without quotes."""

import functools
import queue
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated

import pytest

import tallymq.django
from tallymq import ConfigurationError, Decline, Step, Tally
from tallymq._consume.signature import Signature, signature_of
from tallymq.cli.loading import load

if TYPE_CHECKING:
    import shop
    from shop import Connection, Order

    from tallymq import Message, SagaResult


@dataclass
class Transfer:
    amount: int


@dataclass
class Shipment:
    order: Order


class Handlers:
    def __call__(self, transfer: Transfer, db: Connection): ...
    def method(self, transfer: Transfer, db: Connection): ...


def by_name(transfer: Transfer, db: Connection, extra: Order = None) -> Order: ...
def by_module(transfer: Transfer, db: shop.Connection | None): ...
def by_attribute(transfer: Transfer, db: sqlite3.OnlyInStubs): ...
def by_subscript(transfer: Transfer, db: sqlite3.Connection[int]): ...
def one(order: Order): ...
def many(orders: list[Order]): ...
def either(order: Annotated[Transfer | Order, "note"]): ...


def factory() -> shop.Client:
    return "made"


@pytest.mark.parametrize(
    "handler",
    [
        *(by_name, by_module, by_attribute, by_subscript, Handlers(), Handlers().method),
        functools.partial(by_name, extra=1),
        functools.wraps(by_name)(lambda *_: None),
    ],
)
def test_the_model_is_found_beside_annotations_that_cannot_be_evaluated(handler):
    assert signature_of(handler, batch=False, decode=True) == Signature(wants_database=True, model=Transfer)


def test_a_batch_of_local_models_comes_with_its_messages():
    @dataclass
    class Local:
        amount: int

    def handle(bodies: list[Local], messages: list[Message]): ...

    assert signature_of(handle, batch=True) == Signature(model=Local, message_at=1)


@pytest.mark.parametrize("handler", [one, many, either])
def test_a_model_that_is_not_imported_gets_a_warning(handler):
    signature = signature_of(handler, batch=handler is many)
    assert signature.model is None
    assert "Order cannot be evaluated" in signature.warning


def test_a_model_whose_field_is_not_imported_is_refused():
    def handle(shipment: Shipment): ...

    with pytest.raises(ConfigurationError, match="Order"):
        signature_of(handle, batch=False)


def test_a_handler_and_the_callbacks_of_a_saga_run(bank, caplog):
    url, reasons = f"sqlite:///{(path := bank('shop'))}", queue.SimpleQueue()
    with Tally("memory://", group="shop", checker=url, inbox=url) as tally:
        saga = tally.saga("order", [Step("orders", group="store")])

        @tally.consumer("orders", group="store")
        def pack(message: Message, db: Connection):
            raise Decline(message.json()["order"])

        @saga.on_done
        @saga.on_failed
        def end(result: SagaResult, db: Connection):
            reasons.put(result.reason)

        tally.start()
        with closing(sqlite3.connect(path)) as connection, tally.transaction(connection) as tx:
            saga.start(tx, Shipment("sold out"))
        assert reasons.get(timeout=60) == "sold out"
    assert "cannot be evaluated" not in caplog.text


@pytest.mark.parametrize("django_bank", ["default"], indirect=True)
def test_django_registers_a_handler(django_bank):
    def handle(transfer: Transfer, message: Message): ...

    assert tallymq.django.consumer("orders", group="store", inbox=False)(handle) is handle


def test_the_worker_calls_a_factory():
    assert load(f"{__name__}:factory") == "made"
