"""Fixtures: clients and apps on a broker in memory, and Celery's own processes."""

from contextlib import ExitStack, closing

import pytest
from sqlalchemy import create_engine
from sqlalchemy.orm import sessionmaker

from tallymq import Tally
from tallymq.celery import broker, notices
from tests.sdk.celery.program import create_app
from tests.sdk.celery.workers import Processes
from tests.support.sdk.celery import Base, Shop


@pytest.fixture(autouse=True)
def close_clients():
    """The transport keeps its clients for the life of the process, where they would go on reconnecting."""
    notices.warn_once.cache_clear()
    yield
    while broker._brokers:
        broker._brokers.popitem()[1]._client.close()


@pytest.fixture
def processes(tmp_path):
    with closing(Processes(tmp_path)) as made:
        yield made


@pytest.fixture
def tally(memory_broker):
    with Tally(memory_broker.url) as made:
        yield made


@pytest.fixture
def connect(memory_broker, tally):
    """Return a function that gives an app and a connection, with these transport options."""
    with ExitStack() as stack:

        def make(**options):
            options = {"client": tally, "backoff": "1ms", **options}
            app = create_app({"broker_url": f"tally+{memory_broker.url}", "broker_transport_options": options})
            return stack.enter_context(app), stack.enter_context(app.connection())

        yield make


@pytest.fixture(params=["half", "outbox"])
def shop_client(request, memory_broker, path):
    """The client of `shop`, in each mode."""
    with Tally(memory_broker.url, group="shop", checker=f"sqlite:///{path}", mode=request.param) as made:
        yield made


@pytest.fixture
def shop(memory_broker, shop_client, path):
    engine = create_engine(f"sqlite:///{path}")
    Base.metadata.create_all(engine)
    made = Shop(memory_broker, shop_client, sessionmaker(engine))
    with made.app, made.connection:
        yield made
    engine.dispose()
