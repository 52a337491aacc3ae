"""The statements under "Naming the database" in docs/table-sql.md agree with the SDK."""

import itertools
import re
from pathlib import Path

import pytest
from xxhash import xxh64_hexdigest

from tallymq import Tally
from tallymq._db import lineage
from tallymq._db.identity import identify
from tallymq._db.steps import Statement, now_ms
from tallymq.doctor import examine
from tallymq.proto.broker_pb2_grpc import BrokerStub
from tests.service.core.simple.calls import message, prepare
from tests.support.sdk.relay import DIALECTS
from tests.support.waiting import wait_for

SECTION = (Path(__file__).parents[3] / "docs/table-sql.md").read_text("utf-8").partition("## Naming the database")[2]
STATEMENTS = dict(re.findall(r"```sql\n-- (\w+)[^\n]*\n(.*?)\n```", SECTION, re.DOTALL))
FOR_MYSQL = re.findall(r"\| `(.*)` \| `(.*)` \|", SECTION)
on_servers = pytest.mark.parametrize("db", DIALECTS[1:], indirect=True)


def run(db, name, *values):
    def steps():
        sql = re.sub(r"\$\d", "?", STATEMENTS[name])
        for old, new in FOR_MYSQL if db.dialect == "mysql" else ():
            sql = sql.replace(old, new)
        return (yield Statement(sql, values)).rows

    return db.run(steps())


@pytest.mark.parametrize("db", DIALECTS[1:2], indirect=True)
def test_the_sdk_rolls_back_only_the_prepare_that_names_its_database(db, cluster, topic):
    own = "".join(xxh64_hexdigest(each.encode()) for each in run(db, "identify")[0])
    with cluster.nodes[0].channel() as channel, Tally(cluster.url, group=topic, checker=db.url) as tally:
        stub = BrokerStub(channel)
        here, _ = (prepare(stub, message("", topic), group=topic, database=each) for each in (own, "1" * 32))
        tally.start()
        wait_for("both checks", lambda: db.count("tallymq_txn") and db.run(lineage.foreign_ages_ms(db.dialect)))
    assert db.ask("SELECT txn_id, state FROM tallymq_txn") == [(here.id, 2)]


@on_servers
def test_a_successor_is_told_from_a_copy_as_the_sdk_does(db):
    own = db.run(identify(db.dialect)).stamp.of_server
    named = own._replace(server=1)
    for _ in range(2):
        for stamp in (own, named):
            run(db, "record_server", stamp.text)
    db.run(lineage.heartbeat(db.dialect))
    assert len(db.ask("SELECT 1 FROM tallymq_relay WHERE owner = 'server'")) == 2
    update = "UPDATE tallymq_relay SET token = {}, until_ms = {} WHERE producer_group LIKE '% {:016x}'".format
    prepared_ms = now_ms()
    held = []
    for named_last_s, own_first_s in itertools.product((-400, -30, 30), (-60, -10, 10)):
        db.do(update(0, prepared_ms + named_last_s * 1_000, named.server))
        db.do(update(prepared_ms + own_first_s * 1_000, prepared_ms + 60_000, own.server))
        may_decide = bool(run(db, "may_decide", own.text, named.text, prepared_ms, "a" * 32))
        assert may_decide == db.run(lineage.holds(db.dialect, named, prepared_ms))
        held += [(named_last_s, own_first_s)] if may_decide else []
    assert held == [(-30, 10)]


@on_servers
def test_another_databases_transaction_needs_a_marker_or_an_adoption(db):
    own = "1" * 32
    other = "2" * 32

    def may_decide(named, identity="a" * 32):
        return bool(run(db, "may_decide", own, named, 1_000, identity))

    db.do(f"INSERT INTO tallymq_txn VALUES ('{'b' * 32}', 1, 0)")
    assert [may_decide(own), may_decide(""), may_decide(other), may_decide(other, "b" * 32)] == [1, 1, 0, 1]
    for _ in range(2):
        run(db, "record_foreign", xxh64_hexdigest(b"shop"), other)
    assert f"transaction adopt {other}" in str(examine(db.url, group="shop"))
    assert db.run(lineage.adopt(db.dialect, other))
    assert may_decide(other)
