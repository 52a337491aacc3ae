"""`inbox prune --all-tables` deletes what clients without a library leave behind, and nothing that is still needed."""

import json

import pytest

from tallymq import ConfigurationError, Tally
from tallymq._db.steps import now_ms
from tallymq.admin import AccessKey, Grant
from tallymq.proto.broker_pb2_grpc import BrokerStub
from tests.service.core.simple.calls import commit, message, prepare, rollback
from tests.support.credentials import enable_authorization
from tests.support.nodes import Cluster
from tests.support.sdk.relay import every_dialect

pytestmark = pytest.mark.long
MARKER = 1
FENCE = 2


def ago(days):
    return now_ms() - int(days * 86_400_000)


def insert(db, table, rows):
    db.do(f"INSERT INTO {table} VALUES {', '.join(map(repr, rows))}")


@every_dialect
def test_a_sender_keeps_the_rows_that_a_check_or_an_operator_may_need(db, cluster, topic, bare_cli):
    def prune(*words):
        done = bare_cli("--server", cluster.addresses, "inbox", "prune", db.url, "--keep", "30d", "-o", "json", *words)
        return {each["rows"]: each for each in json.loads(done.out)}

    with cluster.nodes[0].channel() as channel:
        stub = BrokerStub(channel)
        committed, rolled_back, in_doubt = (prepare(stub, message("", topic)) for _ in range(3))
        commit(stub, committed)
        rollback(stub, rolled_back)
    kept = [(in_doubt.id, MARKER, ago(40)), (rolled_back.id, MARKER, ago(40)), ("a" * 32, FENCE, ago(6))]
    kept += [("b" * 32, MARKER, ago(29)), ("c" * 32, MARKER, ago(0.5))]
    gone = [(committed.id, MARKER, ago(0.01)), ("d" * 32, MARKER, ago(31))]
    gone += [(f"{number:032x}", FENCE, ago(8)) for number in range(600)]
    insert(db, "tallymq_txn", kept + gone)
    assert prune() == {}
    db.do("DROP TABLE tallymq_inbox", "DROP TABLE tallymq_turn")
    for done in (prune("--all-tables", "--dry-run"), prune("--all-tables")):
        assert {rows: each["deleted"] for rows, each in done.items()} == {"fence_rows": 600, "markers": 2}
        assert rolled_back.id in done["markers"]["skipped"]
    assert sorted(db.ask("SELECT * FROM tallymq_txn")) == sorted(kept)


@every_dialect
def test_idle_key_locks_become_a_watermark(db, memory_broker):
    rows = [("g", "t", f"{number:016x}", 0, number, ago(8)) for number in range(600)]
    insert(db, "tallymq_turn", [*rows, ("g", "t", "f" * 16, 0, 700, ago(6)), ("h", "t", "e" * 16, 0, 800, ago(8))])
    with Tally(memory_broker.url) as tally:
        tally.admin.create_group("g")
        for dry_run in (True, False):
            assert tally.admin.prune_tables(db.url, keep="1m", group="g", dry_run=dry_run)[0].deleted == 600
        assert dict(db.ask("SELECT turn, token FROM tallymq_turn")) == {"queue 0": 599, "f" * 16: 700, "e" * 16: 800}
        db.do(*(f"DROP TABLE tallymq_{name}" for name in ("inbox", "turn", "txn")))
        with pytest.raises(ConfigurationError, match="none of the tables"):
            tally.admin.prune_tables(db.url, keep="1m")


def test_a_cluster_that_knows_no_recent_marker_deletes_no_old_one(db, cluster, topic):
    with cluster.nodes[0].channel() as channel:
        from_a_backup = prepare(BrokerStub(channel), message("", topic))
    rows = [(from_a_backup.id, MARKER, ago(50)), ("a" * 32, MARKER, ago(40)), ("b" * 32, MARKER, ago(0))]
    insert(db, "tallymq_txn", rows)
    with Tally(cluster.url) as tally:
        markers = tally.admin.prune_tables(db.url, keep="1d")[-1]
    assert db.count("tallymq_txn") == len(rows)
    assert "may be the wrong one" in markers.skipped


def test_a_transaction_that_is_hidden_from_the_caller_keeps_its_marker(db, tmp_path):
    with Cluster.create(tmp_path / "node", node_count=1) as cluster:
        cluster.start()
        cluster.create_topic("orders")
        with cluster.nodes[0].channel() as channel:
            in_doubt = prepare(BrokerStub(channel), message())
            visible = prepare(BrokerStub(channel), message(), group="other")
        kept = [(in_doubt.id, MARKER, ago(40)), (visible.id, MARKER, ago(0))]
        insert(db, "tallymq_txn", [*kept, ("a" * 32, MARKER, ago(40))])
        key = AccessKey.generate()
        with Tally(cluster.url, credential=enable_authorization(cluster)) as root:
            root.admin.create_user("cron", key)
            for pattern, deleted in (("other", 0), ("*", 1)):
                root.admin.add_grants("cron", [Grant(permission="describe", kind="producer_group", pattern=pattern)])
                with Tally(cluster.url, credential=key.credential) as cron:
                    markers = cron.admin.prune_tables(db.url, keep="1d")[-1]
                assert (markers.deleted, bool(markers.skipped)) == (deleted, not deleted)
        assert sorted(db.ask("SELECT * FROM tallymq_txn")) == sorted(kept)
