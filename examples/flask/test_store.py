"""Tests of the store against an in-memory broker: `pytest test_store.py`."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from flask.testing import FlaskClient
from store import create_app

from tallymq.memory import Broker


@pytest.fixture
def broker() -> Iterator[Broker]:
    with Broker() as made:
        yield made


@pytest.fixture
def client(broker: Broker, tmp_path: Path) -> Iterator[FlaskClient]:
    app = create_app(TALLYMQ_URL=broker.url, SQLALCHEMY_DATABASE_URI=f"sqlite:///{tmp_path}/store.db")
    app.test_cli_runner().invoke(args="create-tables", catch_exceptions=False)
    with app.extensions["tallymq"] as tally:
        tally.start()
        yield app.test_client()


@pytest.mark.parametrize("is_delivered_twice", [False, True])
def test_an_order_is_shipped_once(broker: Broker, client: FlaskClient, is_delivered_twice: bool) -> None:
    if is_delivered_twice:
        broker.deliver_twice()
    client.post("/orders", json={"quantity": 3})
    broker.wait_until_idle()
    assert client.get("/orders/1").json == {"shipped": 3}
