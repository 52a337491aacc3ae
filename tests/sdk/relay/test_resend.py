"""`tallymq relay resend` puts kept rows back, and follows the rule for overtaken messages."""

import json

import pytest

from tallymq._base.records import outgoing
from tallymq._outbox import rows
from tallymq._relay import resend as resending
from tallymq.cli.exits import Exit
from tests.support.sdk.keeping import age, commit, kept_count, send, sender
from tests.support.sdk.outbox import Seen
from tests.support.sdk.relay import every_dialect
from tests.support.waiting import WAIT_S

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.fixture
def topic(cluster, topic):
    return cluster.create_topic(f"{topic}-ordered", order="key").name


@pytest.fixture
def resend(bare_cli, cluster, db, topic):
    """Ship an old row and three recent ones, two of them with one key. Return the command."""
    with sender(cluster, db) as tally:
        send(tally, db, [0], topic)
        age(db, 3 * 3_600_000)
        send(tally, db, [1, 2], topic)
        send(tally, db, [3], topic, key="other")
    return lambda *words: bare_cli("--server", cluster.addresses, "relay", "resend", db.url, "--since", "1h", *words)


def test_a_plan_changes_nothing(resend, db, topic):
    planned = json.loads(resend("--dry-run", "-o", "json").out)
    assert planned == [{"group": "bank", "topic": topic, "rows": 3, "overtaken": 1}]
    assert db.bodies() == []


def test_a_key_ordered_topic_needs_a_choice_for_overtaken_rows(resend, db):
    refused = resend("--yes")
    assert refused.code == Exit.REFUSED
    assert "--include-overtaken" in refused.err
    assert db.bodies() == []


def test_the_rows_of_a_key_beyond_the_limit_count_as_overtaken(resend, db, monkeypatch):
    monkeypatch.setattr(resending, "KEYS_MAX", 1)
    assert json.loads(resend("--dry-run", "-o", "json").out)[0]["overtaken"] == 2
    resend("--skip-overtaken", "--yes")
    assert db.bodies() == [b"2", b"3"]


@every_dialect
def test_skipping_overtaken_rows_leaves_the_last_of_each_key(resend, db):
    assert resend("--skip-overtaken", "--yes").code == Exit.OK
    assert db.bodies() == [b"2", b"3"]
    assert kept_count(db) == 2


@every_dialect
def test_the_rows_go_out_before_newer_ones_although_the_shard_remembers_them(resend, bare_cli, cluster, db, topic):
    # A shipper that inherits a locked lease asks the shards for the last shipment.
    db.do(f"UPDATE tallymq_relay SET token = {2**63 - 1} WHERE producer_group = 'bank'")
    resend("--include-overtaken", "--yes")
    assert "3 of 3 still wait" in bare_cli("relay", "status", db.url).out
    with sender(cluster, db) as tally, Seen(cluster, topic) as seen:
        commit(tally, db, [4], topic)
        assert tally.flush(timeout_s=WAIT_S)
        bodies = seen.wait(8)
    assert [each for each in bodies if each != 3] == [0, 1, 2, 1, 2, 4]


def test_a_row_whose_id_is_in_use_again_is_still_sent(resend, db, topic):
    db.run(rows.defer("bank", [outgoing(topic, 4)]))
    db.do("UPDATE tallymq_outbox SET row_id = 2")
    resend("--include-overtaken", "--yes")
    assert db.bodies() == [b"4", b"1", b"2", b"3"]


def test_the_plan_names_a_gap(resend, db):
    db.do("UPDATE tallymq_keeping SET complete_ms = asked_ms")
    assert "do not reach back" in resend("--dry-run").err


def test_a_database_without_kept_rows_is_refused(bare_cli, db):
    refused = bare_cli("relay", "resend", db.url, "--since", "1h")
    assert refused.code == Exit.USAGE
    assert "--keep-sent" in refused.err
