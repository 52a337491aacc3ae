"""Each `TestClient` runs the lifespan of the same application again: `pytest test_blocking_shop.py`."""

from pathlib import Path

import blocking_shop
import pytest
from fastapi.testclient import TestClient
from sqlmodel import Session, create_engine

from tallymq.memory import Broker


@pytest.mark.parametrize("quantity", [1, 3])
def test_a_purchase_is_shipped(quantity: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Broker() as broker:
        monkeypatch.setattr(blocking_shop, "URL", broker.url)
        monkeypatch.setattr(blocking_shop, "engine", create_engine(f"sqlite:///{tmp_path}/shop.db"))
        with TestClient(blocking_shop.app) as client:
            number = client.post("/purchases", params={"quantity": quantity}).json()
            broker.wait_until_idle()
            assert client.get(f"/purchases/{number}").json()["shipped"] == quantity


def test_a_refill_commits_only_with_its_message(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Broker() as broker:
        monkeypatch.setattr(blocking_shop, "URL", broker.url)
        monkeypatch.setattr(blocking_shop, "engine", create_engine(f"sqlite:///{tmp_path}/shop.db"))
        with TestClient(blocking_shop.app, headers={"token": "secret"}) as client:
            with Session(blocking_shop.engine) as session, session.begin():
                session.add(blocking_shop.Customer(token="secret", usual_quantity=2))
            with monkeypatch.context() as patch:
                patch.setattr(blocking_shop.Tally, "publish", lambda *_arguments: 1 / 0)
                with pytest.raises(ZeroDivisionError):
                    client.post("/refills")
            assert client.get("/purchases/1").json() is None
            number = client.post("/refills").json()
            broker.wait_until_idle()
            assert client.get(f"/purchases/{number}").json()["shipped"] == 2
