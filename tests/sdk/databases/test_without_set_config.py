"""Batches and Celery's tasks work under a PostgreSQL account that may not call `set_config`."""

import contextlib

import pytest
from celery.worker.state import revoked
from sqlalchemy import create_engine
from sqlalchemy.orm import sessionmaker

from tallymq import Tally
from tallymq._db.sources import source_of
from tallymq._inbox.inbox import Inbox
from tallymq.celery.request import InboxRequest
from tests.support.sdk.adapters import delivered, postgres_bank
from tests.support.sdk.celery import Shop

pytestmark = pytest.mark.needs_postgres
AS_TENANT = "?options=-c%20role%3Dtenant"


@pytest.fixture
def bank(postgres):
    bank = postgres_bank(postgres)
    bank.prepare()
    with bank.connect() as db:
        db.execute("CREATE ROLE tenant IN ROLE pg_read_all_data, pg_write_all_data")
        db.execute("REVOKE EXECUTE ON FUNCTION set_config FROM PUBLIC")
        db.commit()
        yield bank
        db.execute("GRANT EXECUTE ON FUNCTION set_config TO PUBLIC; DROP ROLE tenant")


@pytest.mark.parametrize("count", [1, 2, 3])
def test_a_batch_takes_effect_once(bank, count):
    messages = [delivered(number, token=number, key=number) for number in range(1, count + 1)]
    calls = []
    with contextlib.closing(Inbox(source_of(bank.url() + AS_TENANT), "bank", "transfers")) as inbox:
        inbox.handle(messages, calls.append)
        inbox.handle(messages[-1:], calls.append)
    assert len(calls) == 1


def test_a_task_runs_and_a_revoked_one_gets_its_row(bank, memory_broker, caplog):
    engine = create_engine(bank.url("psycopg") + AS_TENANT)
    with Tally(memory_broker.url, group="shop", checker=engine) as tally:
        shop = Shop(memory_broker, tally, sessionmaker(engine))
        with shop.app, shop.connection:
            debit = shop.debit()
            debit.delay()
            assert not shop.finish(1).delivery_info["redelivered"]
            revoked.add(debit.delay().id)
            assert InboxRequest(shop.take(), app=shop.app, task=debit).revoked()
    engine.dispose()
    assert bank.balance() == 999
    # The task that ran has a row for its message and one for itself.
    assert bank.ask("SELECT count(*) FROM tallymq_inbox")[0][0] == 3
    assert caplog.text.count("may not call set_config") == 1
