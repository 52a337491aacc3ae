"""Restores a backup, or recovers the cluster from one node, with the product's code for beginning an epoch."""

from copy import deepcopy
from typing import TYPE_CHECKING

from tallymq.txn.epochs import begin as product
from tallymq.txn.epochs.nodes import Survivor
from tallymq.txn.epochs.repairs import Repairs
from tallymq.txn.epochs.shard import StoppedShard
from tallymq.txn.model import keys
from tallymq.txn.model.commands import PutNode
from tallymq.txn.model.state import TopicState
from tallymq.txn.model.types import NO_QUOTAS, STATE_MACHINE_VERSION
from tallymq.txn.queries import lookup, quotas
from tallymq.txn.queries.epoch import epoch_state
from tests.simulator.swarm import catalog, coverage
from tests.simulator.swarm.actions.client import TENANT
from tests.simulator.swarm.log import Log, configuration_of
from tests.simulator.swarm.shard_model import ShardModel
from tests.simulator.watch import Violation
from tests.support.reference_counts import pairs

if TYPE_CHECKING:
    from tests.simulator.swarm.node import Node
    from tests.simulator.swarm.world import Swarm


class Backup:
    """Copies of the shards with their models, and what clients had been told before the first."""

    def __init__(self, world: Swarm) -> None:
        self.promises = deepcopy(world.ledger.promises)
        self.shards: dict[int, ShardModel] = {}

    def add(self, log: Log) -> None:
        """Copy a shard as it is now."""
        self.shards[log.number] = log.model.copy()


def begin(world: Swarm, backup: Backup, survivor: Node | None) -> None:
    """Stop all nodes, and start them, or only the survivor, from the backup."""
    world.restart_all(1_000)
    world.note("epoch", survivor.name if survivor else "restored")
    models, ledger, lost = [backup.shards[log.number] for log in world.logs], world.ledger, None
    ledger.promises = backup.promises
    if survivor is not None:
        # The runbook has the operator check this clock, because no other node is left to outvote it.
        survivor.wall_wrong_ms = 0
        peers = tuple(node.name for node in world.members() if node is not survivor)
        own = PutNode(survivor.name, f"{survivor.name}.simulated:7070", f"{survivor.name}.simulated", 7071, "")
        lost = Survivor(own, len(models), peers)
        unsafe = [sent for sent in ledger.messages.values() if sent.number not in backup.promises.visible]
        ledger.may_be_partial |= {sent.transaction for sent in unsafe}
    shards = [
        StoppedShard(each.number, each.view, each.write, len(each.payloads), each.stamped_ms, world.now_ms)
        for each in models
    ]
    for model in models:
        model.stamped_ms = world.now_ms
    repairs = product.begin(shards, lost)
    _check_report(models, repairs)
    # The metadata adopts the newest options that any shard has, and with them its departures.
    for group in lookup.group_records(models[0].view, "", 1 << 20):
        if group.info is not None:
            models[0].follow_departures(group.name, [each.topic for each in group.info.options])
    for log, model in zip(world.logs, models, strict=True):
        log.model = model
        model.recount()
        while len(model.payloads) < epoch_state(model.view).base_index:
            model.apply(b"")
    if survivor is not None:
        # The metadata has adopted what only other shards knew.
        models[0].catalog = catalog.Catalog(catalog.stored(models[0].view))
    else:
        models[0].catalog.connections_ended()
    world.configuration = configuration_of([survivor.name] if survivor else [*world.nodes])
    for node in world.nodes.values():
        node.version = STATE_MACHINE_VERSION
        node.install_snapshots()
    world.coverage.counts[coverage.TRANSACTION_IN_NEW_EPOCH] += repairs.in_doubt > 0
    world.coverage.has_restored_quota = quotas.of(models[0].view, f"{TENANT}/") != NO_QUOTAS


def _check_report(models: list[ShardModel], repairs: Repairs) -> None:
    """Raise Violation if a topic comes back without some of its messages, and the operator is not told."""
    for key, topic in pairs(models[0].view, keys.TOPICS, TopicState):
        name = key.removeprefix(keys.TOPICS).decode()
        is_emptied = any(topic.topic_id in model.deliveries.emptied for model in models)
        if is_emptied and not topic.confirmed and name not in repairs.emptied_topics:
            raise Violation(f"recovery: {name} is back with empty queues, but is not in {repairs.lines()}")
    for model in models:
        model.deliveries.emptied.clear()
