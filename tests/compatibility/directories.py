"""Records data directories that hold messages in every state."""

from collections.abc import Iterator
from pathlib import Path

from google.protobuf.json_format import MessageToDict

from tests.compatibility import archives
from tests.compatibility.wire import HOUR_MS, Wire
from tests.support.clocks import clock_at
from tests.support.waiting import wait_for

# The same scenario is written twice: before a clean stop, which flushes the state, and before kill -9, which leaves it
# in the log alone. Each phase names its topics and its producer and consumer groups.
PHASES = ("flushed", "replayed")
# Fewer replicas than the default select data directory format 2; more than five nodes select state format 8.
CLUSTERS = {"one-node": (1, {}), "three-nodes": (3, {}), "six-nodes": (6, {"copies": 3})}
GROUP_SETTINGS = {"attempts_max": 7, "lease_ms": 12 * HOUR_MS, "backoff_ms_min": 250, "backoff_ms_max": 2 * HOUR_MS}


def record(code: dict[str, str], scratch: Path, output: Path) -> None:
    for name, (node_count, settings) in CLUSTERS.items():
        environment = code | clock_at(archives.RECORDED_AT)
        with archives.cluster_to_record(scratch / name, environment, node_count, **settings) as cluster:
            cluster.start()
            with Wire(cluster) as wire:
                leases = {"flushed": _fill(wire, "flushed")}
            assert [node.stop() for node in cluster.nodes] == [0] * node_count
            cluster.start()
            with Wire(cluster) as wire:
                leases["replayed"] = _fill(wire, "replayed")
                notes = {"leases": leases, "lasting": lasting_state(wire), "momentary": momentary_state(wire)}
        archives.pack(cluster, settings, notes, output / f"{name}.data.tar.xz")


def _fill(wire: Wire, phase: str) -> dict:
    """Write the scenario and return a lease that is still held."""
    settings = {"retention_ms": archives.CENTURY_MS, "retention_bytes": 1 << 30}
    wire.call("CreateTopic", name=f"{phase}-plain", queue_count=2, settings=settings, spread=True)
    wire.call("CreateTopic", name=f"{phase}-work", queue_count=1, settings=settings)
    wire.call("CreateTopic", name=f"{phase}-ordered", queue_count=1, settings=settings | {"order": "TOPIC_ORDER_KEY"})
    wire.call("PutGroup", name=phase, settings=GROUP_SETTINGS)
    _transactions(wire, phase, f"{phase}-plain")
    _ordered(wire, phase, f"{phase}-ordered")
    lease = _deliveries(wire, phase, f"{phase}-work")
    _deletions(wire, f"{phase}-deleted")
    return lease


def _transactions(wire: Wire, group: str, topic: str) -> None:
    wire.publish(topic, 0, "published")
    wire.publish(topic, 1, "delayed", delivery_times_ms=[wire.now_ms() + 30 * 24 * HOUR_MS])
    for decision, body in (("Commit", "committed"), ("RollBack", "rolled back")):
        wire.call(decision, producer_group=group, handles=[wire.prepare(group, topic, 1, body)])
        wire.call(decision, producer_group=group, handles=[wire.prepare_across_shards(group, topic, body)])
    wait_for("the participants", lambda: not any(queue.in_doubt for queue in _queues(wire, topic)))
    for body in ("to commit", "to roll back"):
        wire.prepare(group, topic, 1, body)
        wire.prepare_across_shards(group, topic, body)


def _ordered(wire: Wire, group: str, topic: str) -> None:
    for body in ("acknowledged", "leased", "behind the lease"):
        wire.publish(topic, 0, body)
    wire.prepare(group, topic, 0, "to commit")
    wire.publish(topic, 0, "behind the transaction")
    wire.settle("Acknowledge", group, wire.lease(group, topic))
    wire.lease(group, topic)


def _deliveries(wire: Wire, group: str, topic: str) -> dict:
    for body in ("acknowledged", "leased", "acknowledged early", "retried", "dead letter", "unread"):
        wire.publish(topic, 0, body)
    first, held, early, retried, dead = (wire.lease(group, topic) for _ in range(5))
    wire.settle("Acknowledge", group, first)
    wire.settle("Acknowledge", group, early)
    wire.settle("NegativeAcknowledge", group, retried, delay_ms=12 * HOUR_MS, reason="later")
    wire.settle("NegativeAcknowledge", group, dead, dead_letter=True, reason="unreadable")
    wire.settle("Extend", group, held, lease_ms=12 * HOUR_MS)
    return held


def _deletions(wire: Wire, name: str) -> None:
    wire.call("CreateTopic", name=name, queue_count=1)
    wire.call("PutGroup", name=name)
    wire.publish(name, 0, "deleted")
    wire.settle("NegativeAcknowledge", name, wire.lease(name, name), dead_letter=True)
    deleted = wire.call("DeleteDeadLetters", group=name, topic=name, until_time_ms=wire.now_ms() + HOUR_MS).deleted
    assert deleted == 1
    # The group has just polled the topic, and so counts as its reader while the topic exists.
    wire.call("DeleteTopic", name=name)
    wire.call("DeleteGroup", name=name)


def _queues(wire: Wire, topic: str):
    return wire.call("GetTopic", name=topic).topic.queues


def _plain(message, *without: str) -> dict:
    fields = MessageToDict(message, always_print_fields_with_no_presence=True, preserving_proto_field_name=True)
    return {name: value for name, value in fields.items() if name not in without}


def lasting_state(wire: Wire) -> dict:
    """Return what the cluster holds that time does not change. New messages and fields may be added to it."""
    state = {f"group {group.name}": _plain(group, "consumers", "lags") for group in wire.call("ListGroups").groups}
    for topic in wire.call("ListTopics").topics:
        state[f"topic {topic.name}"] = _plain(topic)
        for queue in range(len(topic.queue_shards)):
            state |= dict(_messages(wire, topic.name, queue))
    for phase in PHASES:
        for letter in wire.call("ListDeadLetters", group=phase, topic=f"{phase}-work").dead_letters:
            state[f"dead letter {letter.topic} {letter.offset}"] = _plain(letter)
    for each in wire.call("ListTransactions", in_doubt=True).transactions:
        state[f"transaction {each.transaction_id.hex()}"] = transaction_state(each)
    return state


def transaction_state(transaction) -> dict:
    return _plain(transaction, "checks", "next_check_time_ms")


def _messages(wire: Wire, topic: str, queue: int) -> Iterator[tuple[str, dict]]:
    for offset in range(_queues(wire, topic)[queue].next_offset):
        (delivery,) = wire.call("Browse", topic=topic, queue=queue, offset=offset, records_max=1).deliveries
        yield f"message {topic} {queue} {offset}", _plain(delivery)


def momentary_state(wire: Wire) -> dict:
    """Return the counters of queues and groups, which change as leases, retries and delays come due."""
    state = {}
    for topic in wire.call("ListTopics").topics:
        state |= {f"queue {topic.name} {each.queue}": _plain(each, "leader") for each in _queues(wire, topic.name)}
    for phase in PHASES:
        queues = wire.call("GetGroup", name=phase).group.queues
        state |= {f"position {each.topic} {each.queue}": _plain(each) for each in queues}
    return state
