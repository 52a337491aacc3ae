"""An `InboxTask` whose inbox row another session holds is postponed, and keeps its attempt."""

import pytest
from sqlalchemy import create_engine
from sqlalchemy.orm import sessionmaker

from tallymq import Tally
from tallymq._db.adapter import adapter_of, drive
from tallymq._inbox import bound
from tallymq._inbox.rows import InboxRows
from tallymq.celery.options import options_of
from tallymq.celery.payloads import BLOCKED_DELAY_MS, PLACE, Place
from tallymq.celery.request import InboxRequest
from tests.support.sdk.adapters import postgres_bank
from tests.support.sdk.celery import Shop
from tests.support.waiting import WAIT_S


@pytest.mark.needs_postgres
def test_a_blocked_task_runs_later_without_using_an_attempt(memory_broker, postgres, monkeypatch, caplog):
    monkeypatch.setattr(bound, "LONG", bound.SHORT)
    bank = postgres_bank(postgres)
    bank.prepare()
    engine = create_engine(bank.url("psycopg"))
    with Tally(memory_broker.url, group="shop", checker=engine) as tally:
        shop = Shop(memory_broker, tally, sessionmaker(engine))
        with shop.app, shop.connection:
            debit = shop.debit()
            debit.delay()
            message = shop.take()
            place = Place(*message.properties[PLACE])
            group = options_of(shop.app.conf.broker_transport_options).namespace
            with bank.connect() as holder:
                drive(adapter_of(holder), holder, InboxRows(group).insert("postgresql", [(place.inbox_id, place)]))
                request = InboxRequest(message, app=shop.app, task=debit)
                request.on_failure(shop.run(message).retval)
                holder.rollback()
            assert "an administrator runs" in caplog.text
            memory_broker.wait_until_idle(WAIT_S)
            memory_broker.advance(BLOCKED_DELAY_MS / 1000)
            assert not shop.finish(1).delivery_info["redelivered"]
    engine.dispose()
    assert bank.balance() == 999
