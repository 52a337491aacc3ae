"""The shipped alert rules use metrics that exist, and fire when they should."""

import json
import re
import subprocess
from itertools import permutations
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tallymq._relay.metrics import METRICS as RELAY_METRICS
from tallymq._sink.metrics import METRICS as SINK_METRICS
from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.raftlog.errors import DiskFull
from tallymq.sagas.metrics import METRICS as SAGA_METRICS
from tallymq.service.core.consume import consumers
from tallymq.service.features.webhooks import metrics as webhook_metrics
from tests.support.service.checks import DAY_MS, Clock, Producer, prepare
from tests.support.service.cross_shard import Transaction, commit, handle
from tests.support.service.metrics import RULES, holding, rules, shown
from tests.support.service.running import Running, batch, bodies
from tests.support.waiting import until

pytestmark = pytest.mark.long


@pytest.mark.soak
async def test_unanswered_checks_alert_until_a_producer_answers(instant_eager: Running) -> None:
    node = instant_eager
    clock = Clock(node)
    await node.create_topic(queue_count=1)
    await prepare(node, "a")
    assert holding(node) == set()
    for hour in range(1, 25):
        clock.put(hour * DAY_MS // 24)
        if "TallyMQTransactionsUnanswered" in holding(node):
            break
        await until(lambda: sum(shown(node)["tallymq_checks_unanswered_total"]) >= hour)  # noqa: B023 - waited for here
    assert holding(node) == {"TallyMQTransactionsUnanswered"}
    assert hour > 15
    producer = await Producer(node, instance=8).start()
    await producer.answer(await producer.check(), roll_back=b"\x01")
    await until(lambda: not holding(node))


async def test_a_leaderless_shard_and_a_node_that_rejects_writes_alert(instant: Running) -> None:
    assert holding(instant) == set()
    instant.host.shards[2].leader = ""
    assert holding(instant) == {"TallyMQShardWithoutLeader"}
    instant.host.write_error = DiskFull()
    assert holding(instant) == {"TallyMQShardWithoutLeader", "TallyMQWritesRefused"}


async def test_undelivered_decisions_alert_until_they_are_delivered(instant: Running) -> None:
    clock, transaction = Clock(instant), Transaction(instant, await instant.create_topic())
    part = await transaction.take_part()
    whole = await transaction.coordinate(*part.batches)
    instant.host.lead(transaction.away, "node-2")
    await commit(instant, handle(whole.batches[0], 2))
    assert sum(shown(instant)["tallymq_resolutions_undelivered_seconds"]) == 0, "as under any load"
    clock.put(301_000)
    assert sum(shown(instant)["tallymq_resolutions_undelivered_seconds"]) == 301
    assert holding(instant) == {"TallyMQResolutionsUntold"}
    instant.host.lead(transaction.away, "node-1")
    clock.put(400_000)
    await until(lambda: not holding(instant))


async def test_a_lagging_group_alerts_until_it_catches_up(instant: Running, monkeypatch) -> None:
    monkeypatch.setattr(consumers, "POLLER_LIVE_S", 0)
    clock, lags = Clock(instant), instant.node.parts.monitors.group_lags
    await instant.create_topic(queue_count=2)
    for queue in range(2):
        batches = [batch("transfers", bodies("a", "b"), queue, 2)]
        await instant.messaging.Publish(messaging_pb2.PublishRequest(batches=batches))
    fetch = messaging_pb2.FetchRequest(consumer_group="bank", topic="transfers", consumer=1, records_max=1)
    await instant.messaging.Fetch(fetch)
    await lags.refresh()
    assert shown(instant)["tallymq_group_lag_messages"] == [4.0], "on the queue that it never began, too"
    assert holding(instant) == set()
    clock.put(901_000)
    await lags.refresh()
    assert holding(instant) == {"TallyMQGroupBehind"}
    await instant.admin.DeleteGroup(admin_pb2.DeleteGroupRequest(name="bank"))
    await lags.refresh()
    assert "tallymq_group_lag_seconds" not in shown(instant)


async def test_dead_letters_are_counted_by_their_shards_leader(instant: Running) -> None:
    counts = instant.node.parts.shards.dead_letter_counts
    topic = await instant.create_topic(queue_count=1)
    await instant.messaging.Publish(messaging_pb2.PublishRequest(batches=[batch("transfers", bodies("a", "b"), 0, 1)]))
    fetch = messaging_pb2.FetchRequest(consumer_group="bank", topic="transfers", consumer=1)
    (delivery,) = (await instant.messaging.Fetch(fetch)).deliveries
    leased = messaging_pb2.LeasedRange(topic="transfers", lease=delivery.lease, count=2)
    nack = messaging_pb2.NegativeAcknowledgeRequest(consumer_group="bank", ranges=[leased], dead_letter=True)
    await instant.messaging.NegativeAcknowledge(nack)
    await counts.refresh()
    assert shown(instant)["tallymq_dead_letters"] == [2.0]
    instant.host.lead(topic.queue_shards[0], "node-2")
    assert "tallymq_dead_letters" not in shown(instant)


async def test_alerts_ask_for_metrics_that_a_node_has(instant: Running) -> None:
    # A metric with nothing to report has no samples.
    names = {family.name for family in text_string_to_metric_families(instant.node._metrics.page().decode())}
    names |= {family.name for family in webhook_metrics.families([])} | RELAY_METRICS.keys() | SAGA_METRICS.keys()
    names |= SINK_METRICS.keys()
    for name, expression in rules().items():
        asked = set(re.findall(r"tallymq_\w+", expression))
        assert asked, name
        # Of a supervisor and a gateway.
        asked -= {"tallymq_process_running", "tallymq_gateway_ready", "tallymq_gateway_linked"}
        assert {each.removesuffix("_total") for each in asked} <= {each.removesuffix("_total") for each in names}, name


def test_no_alert_merges_clusters() -> None:
    for name, expression in rules().items():
        assert all("job" in labels.split(", ") for labels in re.findall(r" by \((.*?)\)", expression)), name


@pytest.mark.parametrize("name", ["GroupWithoutConsumers", "WebhookDown", "SinkDown"])
def test_an_alert_about_a_stopped_group_says_that_retention_waits(name: str) -> None:
    rule = RULES.read_text(encoding="utf-8").partition(f"- alert: TallyMQ{name}\n")[2].partition("- alert:")[0]
    assert "kept, also beyond their retention" in " ".join(rule.split())


def test_the_manual_lists_every_alert() -> None:
    manual = "".join(page.read_text(encoding="utf-8") for page in (RULES.parents[2] / "docs").rglob("*.md"))
    assert set(re.findall(r"`(TallyMQ\w+)`", manual)) == set(rules())


UP, DIES, VANISHES = ("1x40", "0x40"), ("1 1 0x38", "0 0 stale"), ("1 1 stale", "0 0 stale")
"""The values of `up` and of a node's own metric, one a minute."""
NODE_DOWN, ALL_DOWN = "TallyMQNodeDown", "TallyMQAllNodesDown"


def target(job, instance, values):
    labels = f'{{job="{job}",instance="{instance}"}}'
    return {f"up{labels}": values[0], f"tallymq_writes_refused{labels}": values[1]}


def only(fires=(), **metrics):
    """Return the case of one running node with these metrics."""
    series = {f'tallymq_{name}{{job="mq",instance="a"}}': values for name, values in metrics.items()}
    return target("mq", "a", UP) | series, {f"TallyMQ{name}": 1 for name in fires}


def lagging(*lags_s, fires=False):
    """Return the case of nodes with these event loop lags."""
    series = {
        f'tallymq_loop_lag_median_seconds{{job="mq",instance="{number}"}}': f"{lag_s}x40"
        for number, lag_s in enumerate(lags_s)
    }
    return target("mq", "a", UP) | series, {"TallyMQNodeSlow": 1} if fires else {}


def links(*missing, down="0x40"):
    """Return the series of three running nodes. "ab" in `missing` says that a has no connection to b."""
    series = 'tallymq_peer_connected{job="mq",instance="%s",peer="%s"}'
    values = {series % pair: down if "".join(pair) in missing else "1x40" for pair in permutations("abc", 2)}
    return target("mq", "a", UP) | values


GATEWAY_LINK = 'tallymq_gateway_linked{job="gateways",instance="g",peer="c"}'
SUPERVISED = {
    'up{job="mq",instance="a"}': "1x40",
    'tallymq_process_running{job="mq",instance="a",node="node-1"}': "1x40",
    'tallymq_writes_refused{job="mq",instance="a",node="node-1"}': "0x40",
    'tallymq_process_running{job="mq",instance="a",node="node-2"}': "1 1 0x38",
    'tallymq_writes_refused{job="mq",instance="a",node="node-2"}': "0 0 stale",
}
DEAD_LETTERS = 'tallymq_dead_letters{job="mq",instance="%s",group="g",topic="t"}'
EXPIRY = 'tallymq_certificate_expiry_timestamp_seconds{job="mq",instance="a",certificate="%s"}'
WEBHOOK = 'tallymq_webhook_up{job="mq",instance="a",group="%s",kind="messages"}'
PEER = 'tallymq_peer_connected{job="mq",instance="%s",peer="c"}'
TWO_NODES = target("mq", "a", UP) | target("mq", "b", UP)
SAGAS = 'tallymq_sagas{job="sagas",instance="s",group="g",saga="transfer",state="%s"}'
RELAY = 'tallymq_relay_up{job="relay",instance="%s",table="t",group="g"}'
OUTAGES = {
    "healthy": (target("mq", "a", UP) | {'up{job="web",instance="w"}': "0x40"}, {}),
    "short restart": (target("mq", "a", ("1x28 0 1x10", "0x28 stale 0x10")), {}),
    "one node": (target("mq", "a", UP) | target("mq", "b", DIES), {NODE_DOWN: 1}),
    "all nodes": (target("mq", "a", DIES) | target("mq", "b", DIES), {NODE_DOWN: 2, ALL_DOWN: 1}),
    "targets removed by service discovery": (target("mq", "a", VANISHES), {ALL_DOWN: 1}),
    "a pod that stays Pending": (
        TWO_NODES | target("mq", "c", VANISHES) | {PEER % "a": "1 1 0x38", PEER % "b": "1 1 0x38"},
        {"TallyMQNodeMissing": 1},
    ),
    "a removed node": (TWO_NODES | target("mq", "c", VANISHES) | {PEER % "a": "1 1 0 stale"}, {}),
    "a cut link": (links("ab", "ba"), {"TallyMQLinkCut": 2}),
    "a link that is cut for a moment": (links("ab", "ba", down="1x29 0 1x10"), {}),
    "a node without peers": (links("ab", "ba", "ac", "ca"), {"TallyMQNodeMissing": 1}),
    "a gateway without a link": (links() | {GATEWAY_LINK: "0x40"}, {"TallyMQGatewayLinkCut": 1}),
    "a gateway and a lost node": (links("ac", "ca", "bc", "cb") | {GATEWAY_LINK: "0x40"}, {"TallyMQNodeMissing": 1}),
    "gateways that stay Pending": only(gateway_ready="1 1 stale", fires=["GatewaysDown"]),
    "a ready gateway": only(gateway_ready="1x40"),
    "one of two clusters": (target("mq", "a", UP) | target("other", "b", DIES), {NODE_DOWN: 1, ALL_DOWN: 1}),
    "never up": ({'up{job="tallymq",instance="a"}': "0x40"}, {NODE_DOWN: 1, ALL_DOWN: 1}),
    "dead letters whose shard changes leader": (
        target("mq", "a", UP) | {DEAD_LETTERS % "a": "3x26 stale", DEAD_LETTERS % "b": "_x28 3x10"},
        {"TallyMQDeadLetters": 1},
    ),
    "dead letters that expire soon": (
        target("mq", "a", UP) | {DEAD_LETTERS.replace("_letters", "_letters_expiring") % "a": "_x30 2x2 stale"},
        {"TallyMQDeadLettersExpiring": 1},
    ),
    "dead letters that were redriven": (target("mq", "a", UP) | {DEAD_LETTERS % "a": "3x20 stale"}, {}),
    "certificates": (
        target("mq", "a", UP)
        | {EXPIRY % "peer_certificate": f"{13 * 86_400}x40", EXPIRY % "peer_ca": f"{15 * 86_400}x40"}
        | {'tallymq_certificate_reload_failed{job="mq",instance="a",files="peer"}': "0x10 1x30"},
        {"TallyMQCertificateExpires": 1, "TallyMQCertificateReloadFailed": 1},
    ),
    "a shard that is behind": only(shard_time_ahead_seconds="-600x40", fires=["ShardTimeOff"]),
    "one process of a supervisor": (SUPERVISED, {NODE_DOWN: 1}),
    "short of memory": only(memory_alarm="0x10 1x30", fires=["MemoryAlarm"]),
    "silent producers": only(producer_group_unanswered_seconds="0+15x40", fires=["ProducerGroupSilent"]),
    "producers that came back": only(producer_group_unanswered_seconds="0+60x20 stale"),
    "a late commit": only(rocketmq_commits_rejected_total="0x25 1x15", fires=["CommitRejected"]),
    "unanswered checks": only(
        transactions_unanswered="3x40",
        checks_unanswered_total="0+1x40",
        fires=["TransactionsUnanswered", "ChecksUnanswered"],
    ),
    "no consumers": only(group_without_consumers_seconds="0+60x40", fires=["GroupWithoutConsumers"]),
    "consumers that restart": only(group_without_consumers_seconds="_x26 60+60x4"),
    "an unread topic": only(group_topic_unread_seconds="60+60x40", fires=["GroupTopicUnread"]),
    "a key in use": only(credential_expiry_timestamp_seconds=f"{13 * 86_400}x40", fires=["CredentialExpires"]),
    "a key that was replaced": only(credential_expiry_timestamp_seconds=f"{13 * 86_400}x20 stale"),
    "overdue": only(group_lag_seconds="0+60x40", group_overdue_seconds="0+60x40", fires=["GroupBehind"]),
    "a planned wait": only(group_lag_seconds="0+60x40", group_overdue_seconds="0x40"),
    "a stalled group": only(group_stalled_seconds="_x26 61+60x14", fires=["GroupStalled"]),
    "only failures": only(messages_failed_total="0+1x40", fires=["GroupFailing"]),
    "many failures": only(messages_failed_total="0+2x40", messages_acknowledged_total="0+8x40", fires=["GroupFailing"]),
    "few failures": only(messages_failed_total="0+1x40", messages_acknowledged_total="0+99x40"),
    "mirror outage": only(mirror_lag_seconds="0+60x40", fires=["MirrorBehind"]),
    "mirror overtaken": only(mirror_missed_messages_total="0x25 7x15", fires=["MirrorMissedMessages"]),
    "webhooks": (
        target("mq", "a", UP) | {WEBHOOK % "down": "1x10 0x30", WEBHOOK % "restarted": "1x25 0x15"},
        {"TallyMQWebhookDown": 1},
    ),
    "old rows": only(relay_backlog_seconds="0+60x40", relay_backlog_rows="3x40", fires=["RelayBacklogGrowing"]),
    "more and more rows": only(relay_backlog_rows="0+1000x40", fires=["RelayBacklogGrowing"]),
    "a backlog that shrinks": only(relay_up="1x40", relay_backlog_rows="90000-1000x40", relay_backlog_seconds="99x40"),
    "a relay without its database": only(relay_up="1x10 0x30", fires=["RelayDown"]),
    "a relay that has ended": only(relay_up="1x10 stale", fires=["RelayDown"]),
    "a sink without its database": only(sink_up="1x10 0x30", fires=["SinkDown"]),
    "one of two relays": (target("mq", "a", UP) | {RELAY % "r": "1x10 stale", RELAY % "s": "1x40"}, {}),
    "a stuck saga": (target("mq", "a", UP) | {SAGAS % "stuck": "1x40"}, {"TallyMQSagaStuck": 1}),
    "running sagas": (target("mq", "a", UP) | {SAGAS % "running": "9x40", SAGAS % "stuck": "1x9 stale"}, {}),
    "sagas that are not counted": only(saga_up="1x10 stale", fires=["SagasNotCounted"]),
    "rejected rows": only(relay_rejected_rows="0x10 2x30", fires=["RelayRowsRejected"]),
    "lag within the limit": only(group_overdue_seconds="900x40"),
    "disk full in 5 hours": only(disk_free_bytes="430-1x40", disk_free_min_bytes="100x40", fires=["DiskFilling"]),
    "disk full in 7 hours": only(disk_free_bytes="550-1x40", disk_free_min_bytes="100x40"),
    "messages beyond their retention": only(retention_held_messages="9x20 _x2 9x18", fires=["RetentionHeldBack"]),
    "a group that catches up": only(retention_held_messages="0x22 9x4 0x14"),
    "disk nearly full": only(disk_free_bytes="199x40", disk_free_min_bytes="100x40", fires=["DiskNearlyFull"]),
    "a hung disk": only(disk_pending_sync_seconds="0x10 60+60x30", fires=["DiskHung"]),
    "a slow disk": only(disk_sync_seconds="0x10 1x30", disk_pending_sync_seconds="0x10 1x30", fires=["DiskSlow"]),
    "a disk that is slow for a moment": only(disk_sync_seconds="0x29 1 0x10"),
    "a slow node": lagging(0.12, 0.001, 0.002, fires=True),
    "equally busy nodes": lagging(0.12, 0.04, 0.09),
    "a lag that nobody notices": lagging(0.02, 0.001, 0.001),
    "a single busy node": lagging(0.12),
    "a stalled replica": only(replica_stalled_seconds="_x10 15+60x30", fires=["ReplicaStalled"]),
    "a blocked key": only(key_blocked_seconds="_x10 70+60x30", fires=["KeyBlocked"]),
    "disk full": only(writes_refused="1x40", fires=["WritesRefused"]),
    "no leader": only(shard_has_leader="0x40", fires=["ShardWithoutLeader"]),
    "cross-shard decisions": only(
        resolutions_undelivered_seconds="0+60x40",
        resolutions_refused_total="0x25 1x15",
        fires=["ResolutionsUntold", "ResolutionsRefused"],
    ),
}


@pytest.mark.soak
@pytest.mark.needs_promtool
def test_each_alert_fires_on_its_outage_and_no_other(tmp_path: Path) -> None:
    assert {name for _, firing in OUTAGES.values() for name in firing} == set(rules())
    tests = [
        {
            "name": name,
            "interval": "1m",
            "input_series": [{"series": each, "values": values} for each, values in series.items()],
            "promql_expr_test": [
                {
                    "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
                    "eval_time": "30m",
                    "exp_samples": [{"labels": f'{{alertname="{each}"}}', "value": n} for each, n in firing.items()],
                }
            ],
        }
        for name, (series, firing) in OUTAGES.items()
    ]
    file = tmp_path / "outages.json"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": tests}))
    ran = subprocess.run(["promtool", "test", "rules", str(file)], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
