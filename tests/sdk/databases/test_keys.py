"""An inbox or a table of markers that an administrator has partitioned applies nothing twice, and skips nothing."""

import pytest
from sqlalchemy import create_engine
from sqlalchemy.orm import sessionmaker

from tallymq import ConfigurationError, Tally
from tallymq._db import txn_table
from tallymq._db.keys import InsertSkipped, require_key
from tallymq._inbox.rows import InboxRows
from tallymq.celery import InboxTask
from tallymq.databases.schema import PRIMARY_KEYS
from tests.support.sdk import adapters
from tests.support.sdk.celery import Shop
from tests.support.sdk.checks import SERVERS, run

COLUMNS = {
    "tallymq_inbox": "consumer_group VARCHAR(255) NOT NULL, message_id CHAR(32) NOT NULL, topic VARCHAR(255), "
    "queue INTEGER, queue_offset BIGINT, created_ms BIGINT NOT NULL",
    "tallymq_txn": "txn_id CHAR(32) NOT NULL, state SMALLINT, created_ms BIGINT NOT NULL",
}
ID = "1" * 32


class Stored:
    topic = "t"
    queue = 0
    offset = 0


@pytest.fixture(params=["sqlite", *SERVERS])
def books(request, tmp_path):
    where = tmp_path / "bank.db" if request.param == "sqlite" else request.getfixturevalue(request.param)
    made = getattr(adapters, f"{request.param}_bank")(where)
    made.prepare()
    yield made
    made.prepare()


def replace(books, table, key, ending=""):
    books.do(f"DROP TABLE {table}", f"CREATE TABLE {table} ({COLUMNS[table]}, {key}) {ending}")


def with_time_in_key(books, table):
    replace(books, table, f"PRIMARY KEY ({PRIMARY_KEYS[table]}, created_ms)")


def record(books):
    return run(books, InboxRows("g").insert(books.dialect, [(ID, Stored())]))


@pytest.mark.parametrize("table", COLUMNS)
def test_a_client_does_not_start_on_a_table_whose_key_has_a_time(books, table, memory_broker):
    with_time_in_key(books, table)
    tally = Tally(memory_broker.url, service="bank", database=books.url())
    tally.consumer("t")(lambda message, db: None)
    with pytest.raises(ConfigurationError, match=f"{table} lacks its primary key"), tally:
        tally.start()


@pytest.mark.parametrize("books", ["sqlite", SERVERS[0]], indirect=True)
def test_a_key_that_changes_under_a_running_client_stops_inserts_and_fences(books):
    for table in COLUMNS:
        with_time_in_key(books, table)
    with pytest.raises(Exception, match="ON CONFLICT"):
        record(books)
    with pytest.raises(Exception, match="ON CONFLICT"):
        run(books, txn_table.fence(books.dialect, [ID]))


@pytest.mark.parametrize("books", SERVERS[1:], indirect=True)
def test_a_row_without_a_partition_is_no_duplicate(books):
    partitions = "PARTITION BY LIST COLUMNS (consumer_group) (PARTITION other VALUES IN ('other'))"
    replace(books, "tallymq_inbox", "PRIMARY KEY (consumer_group, message_id)", partitions)
    with pytest.raises(InsertSkipped, match="no partition"):
        record(books)


@pytest.mark.parametrize("books", SERVERS, indirect=True)
def test_an_inbox_that_is_partitioned_by_a_hash_works(books):
    key = "PRIMARY KEY (message_id, consumer_group)"
    if books.dialect == "mysql":
        replace(books, "tallymq_inbox", key, "PARTITION BY KEY (message_id) PARTITIONS 2")
    else:
        replace(books, "tallymq_inbox", key, "PARTITION BY HASH (message_id)")
        books.do("CREATE TABLE part PARTITION OF tallymq_inbox FOR VALUES WITH (MODULUS 1, REMAINDER 0)")
    run(books, require_key(books.dialect, "tallymq_inbox"))
    assert record(books) == 1
    assert record(books) == 0


def test_a_unique_index_is_as_good_as_the_primary_key(books):
    replace(books, "tallymq_inbox", "UNIQUE (consumer_group, message_id)")
    run(books, require_key(books.dialect, "tallymq_inbox"))
    assert record(books) == 1
    assert record(books) == 0


def test_a_table_that_is_out_of_sight_is_not_refused(books):
    books.do("DROP TABLE tallymq_inbox")
    assert run(books, require_key(books.dialect, "tallymq_inbox")) is None


@pytest.mark.long
@pytest.mark.parametrize("books", SERVERS[1:], indirect=True)
def test_an_inbox_task_of_celery_runs_only_once_the_key_is_right(books, memory_broker):
    engine = create_engine(books.url("pymysql"))
    with_time_in_key(books, "tallymq_inbox")
    calls = []
    with Tally(memory_broker.url, group="shop", checker=engine) as tally:
        shop = Shop(memory_broker, tally, sessionmaker(engine))
        with shop.app, shop.connection:

            @shop.app.task(base=InboxTask, shared=False)
            def pay():
                calls.append("ran")

            pay.delay()
            message = shop.take()
            shop.run(message)
            assert calls == []
            books.prepare()
            shop.run(message)
            assert calls == ["ran"]
    engine.dispose()
