"""A handler's name differs between kinds of work, and is the same however its program was started."""

import functools
import os
import subprocess
import sys

import pytest

from tallymq import Step, Tally
from tallymq._consume.handler_names import identity_of
from tallymq.proto.broker_logic.handler_conflicts import Handler, LiveHandlers

PROGRAM = """
from tallymq._consume.handler_names import identity_of

def logged(function):
    return lambda message: function(message)

def handle(message):
    pass

for each in (handle, logged(handle)):
    print(identity_of(each)().name, identity_of(each)().code_digest)
"""


def bill(_message, _secret=""):
    pass


def ship(_message):
    pass


def run(work, message):
    work(message)


def wrapping(function):
    @functools.wraps(function)
    def wrapper(*arguments):
        return function(*arguments)

    return wrapper


def hiding(function):
    def wrapper(*arguments):
        return function(*arguments)

    return wrapper


class Base:
    @wrapping
    def handle(self, _message):
        pass

    def __call__(self, _message):
        pass


class Billing(Base):
    pass


class Shipping(Base):
    pass


class Worker(Base):
    def __init__(self, work, host=""):
        self.work, self.host, self.again = work, host, self.handle


def name_of(handler):
    return identity_of(handler)().name


@pytest.mark.long
def test_different_work_has_different_names():
    handlers = [
        *(bill, ship, hiding(bill), hiding(ship), hiding(hiding(bill)), hiding(hiding(ship))),
        *(functools.partial(run, bill), functools.partial(run, work=ship)),
        *(Billing().handle, Shipping().handle, Billing(), Shipping(), print, [].append),
        *(Worker(bill).handle, Worker(ship).handle, Worker(bill), Worker(ship)),
        *(functools.partial(run, Billing), functools.partial(run, Shipping)),
        *(hiding({"placed": Billing}), hiding({"placed": Shipping}), Worker([run, bill]), Worker([run, ship])),
        lambda message: message.ack(),
        lambda message: message.nack(),
    ]
    assert len(set(map(name_of, handlers))) == len(handlers)


def test_decorators_and_configured_values_do_not_change_an_identity():
    assert name_of(bill).endswith("test_handler_names.bill")
    for same in (wrapping(wrapping(bill)), functools.partial(wrapping(bill), _secret="private")):
        assert identity_of(same)() == identity_of(bill)()
    assert identity_of(Worker(bill, "a").handle)() == identity_of(Worker(bill, "b").handle)()
    assert name_of(Worker({"a": bill, "b": ship, "host": "a"})) == name_of(Worker({"b": ship, "a": bill}))
    assert name_of(Worker(bill).handle).endswith("Worker.handle(test_handler_names.bill)")


def test_a_saga_is_named_after_itself(tmp_path):
    tally = Tally("memory://handler-names", service="shop", database=f"sqlite:///{tmp_path}/shop.db")
    for name in ("order", "refund"):
        tally.saga(name, [Step("stock", group="warehouse")])
    assert [each.identify().name for each in tally.consumers] == ["saga order", "saga refund"]


def test_a_long_name_is_shortened_and_stays_distinct():
    names = {name_of(type("é" * 200 + ending, (Base,), {})()) for ending in "ab"}
    assert [len(each.encode()) <= 255 for each in names] == [True, True]


@pytest.mark.long
@pytest.mark.parametrize("is_package", [True, False])
def test_a_program_has_one_identity_however_it_is_started(tmp_path, is_package):
    for release in ("blue", "green"):
        (folder := tmp_path / release / "shop").mkdir(parents=True)
        for name in ("billing", "shipping", *["__init__"] * is_package):
            (folder / f"{name}.py").write_text("" if name == "__init__" else PROGRAM)
    (tmp_path / "link").symlink_to(tmp_path / "blue/shop/billing.py")
    handlers = LiveHandlers()

    def start(folder, *arguments):
        command, environment = [sys.executable, *arguments], os.environ | {"PYTHONSAFEPATH": ""}
        printed = subprocess.check_output(command, cwd=tmp_path / folder, env=environment, text=True)
        for topic, line in enumerate(printed.splitlines()):
            handlers.join("shop", str(topic), Handler(*line.split()), 0)
        return len(handlers.conflicts(86_400_000))

    assert start("blue/shop", "billing.py") == 0
    assert start("green", "-m", "shop.billing") == 0
    assert start("green/shop", "-c", "import billing") == 0
    assert start(os.curdir, "link") == 0
    assert start("blue/shop", "shipping.py") == 2
