"""`tallymq cluster rebalance` on real nodes."""

from collections import Counter
from types import SimpleNamespace

import pytest

from tallymq import Tally
from tallymq.cli.rebalance import command, reading
from tallymq.cli.rebalance.planner import make_plan
from tallymq.proto import broker_pb2, broker_pb2_grpc
from tests.support.operating import END_S, operating

pytestmark = pytest.mark.long


@pytest.fixture
def operated(tmp_path):
    """Three nodes whose own balancer is off."""
    with operating(tmp_path, shards=2, balance_interval_ms=0, spreads_queues=False) as operated:
        yield operated


@pytest.fixture
def rebalance(bare_cli, operated):
    server = ("--server", operated.cluster.addresses, "--timeout", "60s")
    return lambda *words: bare_cli(*server, "cluster", "rebalance", *words)


@pytest.fixture(autouse=True)
def _any_message_is_traffic(monkeypatch):
    monkeypatch.setattr(reading, "SAMPLE_S", 0)
    monkeypatch.setattr(reading, "BUSY_RATE_MIN", 0.001)


@pytest.mark.soak
def test_an_interrupted_run_is_completed_by_the_next_and_a_third_changes_nothing(operated, rebalance, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    def run_with_traffic(*words):
        tally.publish("clicks", "click")
        return rebalance(*words)

    with Tally(operated.cluster.url, timeout_s=END_S) as tally:
        tally.admin.create_topic("clicks")
        planned = run_with_traffic("--dry-run")
        assert "1. The cluster grows from 2 to 4 shards.\n2. Topic clicks grows from 4 to 16 queues." in planned.out
        assert "SHARE BEFORE" in planned.out
        assert "A sample of the messages of clicks shows no key." in planned.out
        first_step = run_with_traffic("--dry-run", "-o", "json").data["steps"][0]
        assert first_step == {"kind": "add_shards", "shards": 4, "text": "The cluster grows from 2 to 4 shards."}
        assert "pass --yes" in run_with_traffic().err
        assert len(tally.admin.cluster_status().shards) == 2

        with monkeypatch.context() as patch:
            patch.setattr(command, "read_placement", interrupt)
            interrupted = run_with_traffic("--yes")
        assert interrupted.code == 130
        assert "Run `tallymq cluster rebalance` again" in interrupted.err
        for number in range(4):
            operated.ask("shard", "transfer", str(number), "node-1", "--yes")
        done = run_with_traffic("--yes", "-o", "json")
        assert done.code == 0, done.err
        assert [step["kind"] for step in done.data["steps"]] == ["add_queues", "transfer", "transfer"]
        assert Counter(tally.admin.describe_topic("clicks").topic.queue_shards) == dict.fromkeys(range(4), 4)
        assert len({each.node for each in tally.admin.list_shards()}) == 3
        assert tally.admin.resize_cluster(dry_run=True).replication_factor == 5
        assert run_with_traffic("--yes", "-o", "json").data["steps"] == []

        for number in range(4):
            operated.ask("shard", "transfer", str(number), "node-1", "--yes")
        for_people = run_with_traffic("--yes")
        assert (for_people.err + for_people.out).count("SHARE BEFORE") == 1
        assert for_people.out.startswith("Done.\nThe busiest node's share is now an estimated ")


def test_it_refuses_while_the_nodes_change_or_one_is_down(operated, rebalance):
    operation, _ = operated.begin("add", "node-4")
    refused = rebalance("--yes")
    assert refused.code == 4
    assert f"tallymq operation wait {operation}" in refused.err

    operated.ask("operation", "cancel", str(operation), "--yes")
    operated.cluster.node("node-3").stop()
    refused = rebalance("--yes")
    assert refused.code == 5
    assert "no answer from node-3" in refused.err


@pytest.fixture
def obstacle_of(node, monkeypatch):
    """Runs the command on the shared node, and returns why a topic would get no queues."""
    seen = []
    monkeypatch.setattr(command, "make_plan", lambda load: seen.append(load) or make_plan(load))

    def obstacle_of(name):
        assert node("cluster", "rebalance", "--dry-run").code == 0
        return next(topic.obstacle for topic in seen[-1].topics if topic.name == name)

    return obstacle_of


@pytest.mark.parametrize(
    ("options", "key", "obstacle"),
    [
        ({}, "account-1", "have keys"),
        ({"order": "key"}, "account-1", "ordered by key"),
        ({"priority": True}, "", "priorities"),
        ({"retention_bytes": 1 << 30}, "", "size limit"),
        ({"queues": 1}, "", "one queue"),
    ],
)
def test_a_topic_that_more_queues_would_change_is_left_alone(cluster, topic, obstacle_of, options, key, obstacle):
    name = f"{topic}-other"
    with Tally(cluster.url) as tally:
        tally.admin.create_topic(name, **options)
        tally.publish(name, "body", key=key)
    assert obstacle in obstacle_of(name)


def test_a_key_is_found_behind_many_later_messages_without_one(cluster, topic, obstacle_of):
    name = f"{topic}-other"
    with Tally(cluster.url) as tally, cluster.nodes[0].channel() as channel:
        tally.admin.create_topic(name, queues=1)
        tally.publish(name, "body", key="account-1")
        later = broker_pb2.SendRequest(messages=[broker_pb2.Message(topic=name)] * 1_000)
        broker_pb2_grpc.BrokerStub(channel).Send(later, timeout=END_S)
    assert "have keys" in obstacle_of(name)


def test_a_topic_with_a_rate_limit_or_without_visible_messages_is_left_alone(cluster, node, topic, obstacle_of):
    with Tally(cluster.url) as tally:
        tally.publish(topic, "body")
        assert obstacle_of(topic) == ""
        tally.admin.create_group(topic, max_rate=100)
        assert node("message", "consume", topic, "--group", topic, "--count", "1").code == 0
        assert f"the rate limit of group {topic}" in obstacle_of(topic)
        assert node("topic", "purge", topic, "--yes").code == 0
        assert "no visible message" in obstacle_of(topic)
        tally.admin.update_topic(topic, max_rate=100)
        assert "its rate limit" in obstacle_of(topic)


def test_senders_skip_a_leader_only_if_none_of_its_queues_ever_had_a_message():
    used = SimpleNamespace(leader="n1", next_offset=500)
    unfavoured = SimpleNamespace(leader="n1", next_offset=0)
    skipped = SimpleNamespace(leader="n2", next_offset=0)
    assert reading.skips_a_leader([used, skipped], stored=100)
    assert not reading.skips_a_leader([used, skipped], stored=3)
    assert not reading.skips_a_leader([used, unfavoured], stored=100)
