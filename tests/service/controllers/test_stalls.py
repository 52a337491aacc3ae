"""A node finds replicas that make no progress, and keys that a transaction in doubt blocks."""

from tallymq.proto import admin_pb2 as admin
from tallymq.proto import messaging_pb2 as messaging
from tallymq.raftlog.raft.progress import PeerProgress
from tallymq.service.controllers.blocked_keys import BLOCKED_MS_MIN
from tallymq.service.controllers.stalled_replicas import STALLED_MS_MIN
from tests.support.service.checks import Clock, id_of
from tests.support.service.running import batch


async def report(node):
    return (await node.admin.GetNode(admin.GetNodeRequest())).report


async def test_a_voter_is_stalled_while_it_lacks_entries_and_syncs_none(instant, monkeypatch):
    await instant.create_topic()
    scanner, shard = instant.node.parts.monitors.stalled_replicas, instant.host.shards[0]
    scanner.alarm.stop()
    synced = {"node-2": shard.last_index - 2, "node-3": 1 << 40, "learner": 0}
    shard.voters, instant.host.connected = ("node-1", "node-2", "node-3"), frozenset(synced)
    monkeypatch.setattr(shard, "peer_progress", lambda: [PeerProgress(*each, 0, False) for each in synced.items()])
    await scanner.scan(STALLED_MS_MIN)
    assert not (await report(instant)).stalled_replicas, "the replica may just have been sent its entries"
    await scanner.scan(STALLED_MS_MIN)
    stalled = admin.StalledReplica(shard=0, node="node-2", duration_ms=STALLED_MS_MIN)
    assert [*(await report(instant)).stalled_replicas] == [stalled]
    assert b'tallymq_replica_stalled_seconds{replica="node-2",shard="0"} 15' in instant.node.parts.core.metrics.page()
    synced["node-2"] += 1
    await scanner.scan(STALLED_MS_MIN)
    assert not (await report(instant)).stalled_replicas


async def test_a_key_is_blocked_once_a_message_has_to_wait_behind_an_old_transaction(instant):
    def keyed(*keys):
        return [batch("orders", [messaging.Record(key=key) for key in keys], 0, 1)]

    async def blocked():
        await instant.node.parts.monitors.blocked_keys.scan()
        return [(each.topic, each.transaction_id) for each in (await report(instant)).blocked_keys]

    clock, ordered = Clock(instant), admin.TopicSettings(order=admin.TOPIC_ORDER_KEY)
    await instant.admin.CreateTopic(admin.CreateTopicRequest(name="orders", queue_count=1, settings=ordered))
    identity = messaging.FrameIdentity(instance=7, sequence=1)
    await instant.messaging.Prepare(
        messaging.PrepareRequest(identity=identity, producer_group="shop", batches=keyed(b"a", b"b"))
    )
    clock.put(2 * BLOCKED_MS_MIN)
    await instant.messaging.Publish(messaging.PublishRequest(batches=keyed(b"c")))
    assert await blocked() == []
    await instant.messaging.Publish(messaging.PublishRequest(batches=keyed(b"b")))
    assert await blocked() == [("orders", id_of(1))]
    assert (await report(instant)).blocked_keys[0].producer_group == "shop"
    assert b'tallymq_key_blocked_seconds{topic="orders"}' in instant.node.parts.core.metrics.page()
