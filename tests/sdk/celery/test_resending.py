"""A task whose kept row is sent again."""

import pytest

from tallymq import Tally
from tests.support.sdk.adapters import sqlite_bank
from tests.support.sdk.banks import balance
from tests.support.sdk.keeping import put_all_back
from tests.support.sdk.relay import Db


@pytest.fixture
def shop_client(memory_broker, path):
    with Tally(memory_broker.url, group="shop", checker=f"sqlite:///{path}", mode="outbox", keep_sent="2d") as made:
        yield made


@pytest.mark.long
def test_an_inbox_task_runs_once(shop, shop_client, path):
    debit = shop.debit()
    with shop.sessions.begin():
        debit.delay()
    shop.finish(1)
    assert shop_client.flush()
    put_all_back(Db(sqlite_bank(path)).run, "shop")
    shop.finish(1)
    assert balance(path) == 999
