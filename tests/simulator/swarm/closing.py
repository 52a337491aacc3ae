"""The end of a run: without faults, all that was promised must arrive, and deleting everything must leave nothing."""

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from tallymq.raftlog.storage.keys import state_key, state_range_end
from tallymq.txn.model import keys
from tallymq.txn.model.state import CursorState, DeadState, QueueState
from tallymq.txn.queries import cross_shard, lookup
from tests.simulator.shape import SECOND_US
from tests.simulator.swarm import catalog, clocks
from tests.simulator.swarm.actions import consuming, ending, producing
from tests.simulator.swarm.actions.client import ADMINISTRATOR, Work
from tests.simulator.swarm.shard_model import ShardModel, dead_offsets
from tests.simulator.watch import Violation
from tests.support.reference_counts import pairs

if TYPE_CHECKING:
    from tests.simulator.swarm.world import Swarm

SETTLES_US_MAX = 100 * SECOND_US
LOOK_US = SECOND_US // 10
MONTH_MS = 31 * 86_400_000

MAY_REMAIN = (
    *(keys.COUNTS, keys.MACHINE_VERSION, keys.EPOCH, keys.QUOTA_SUMMARY),
    *(keys.NODES, keys.OPERATIONS, keys.NEWEST_OPERATION, keys.LAYOUT),
    *(keys.AUDIT, keys.DELETIONS, keys.user_key(ADMINISTRATOR), keys.quota_key(ADMINISTRATOR), keys.KEY_IDS),
)
"""The prefixes of the cluster's own records and its last administrator."""

SINGLE_KEYS = (keys.COUNTING, keys.ACCESS, keys.WEBHOOK_SUMMARY, keys.FORGOTTEN, keys.CLOCK)


def close(world: Swarm) -> None:
    """Raise Violation unless the run ends as it should."""
    world.note("heal")
    world.faults.heal()
    _settle(world, _outages)
    _settle(world, clocks.shards_off)
    _settle(world, _clients)
    _settle(world, _clients, ending.check_quota)
    _settle(world, _undecided, producing.decide_inherited)
    _settle(world, _undelivered, ending.resume_groups, consuming.drain)
    _settle(world, _wrong_dead_letters)
    _settle(world, _different_replicas)
    world.note("delete everything")
    _settle(world, _existing, ending.delete_everything)
    world.flush()
    world.measures_outages = True
    world.restart_all(MONTH_MS)
    _settle(world, _outages)
    _settle(world, _leftovers, ending.age_tombstones)
    _settle(world, _different_replicas)
    for log in world.logs:
        log.model.recount()


def _settle(world: Swarm, problems: Callable[[Swarm], Iterator[str]], *works: Work) -> None:
    """Let time pass until there is no problem. Before each look, a client does each of `works`."""
    end_us, pause_us = world.now_us + SETTLES_US_MAX, LOOK_US
    while True:
        for work in works:
            if task := world.act(work, world.now_us):
                world.pass_time(SETTLES_US_MAX, task.done)
        if not (problem := next(problems(world), "")):
            return
        if world.now_us > end_us:
            raise Violation(problem)
        world.pass_time(pause_us)
        pause_us += pause_us // 2


def _models(world: Swarm) -> list[ShardModel]:
    return [log.model for log in world.logs]


def _outages(world: Swarm) -> Iterator[str]:
    yield from (f"liveness: {node.name} is down" for node in world.members() if not node.alive)
    yield from (f"liveness: shard {log.number} has no leader" for log in world.logs if log.leader is None)


def _clients(world: Swarm) -> Iterator[str]:
    if world.clients:
        yield f"liveness: {world.clients} clients wait for ever"


def _undecided(world: Swarm) -> Iterator[str]:
    for model in _models(world):
        if lookup.in_doubt_total(model.view) or cross_shard.shards_with_undelivered(model.view):
            yield f"liveness: shard {model.number} has transactions that are in doubt or not confirmed"
        if any(queue.delayed or queue.held for _, queue in pairs(model.view, keys.QUEUES, QueueState)):
            yield f"liveness: shard {model.number} has messages that are delayed or held"
    if missing := world.ledger.missing({number for model in _models(world) for _, number in model.ids}):
        yield missing


def _undelivered(world: Swarm) -> Iterator[str]:
    for _, place in consuming.unfinished(world):
        yield f"liveness: {place} does not get all its messages"


def _wrong_dead_letters(world: Swarm) -> Iterator[str]:
    for model in _models(world):
        stored = {place: set[int]() for place in model.places()}
        for key, dead in pairs(model.view, keys.DEAD_LETTERS, DeadState):
            place, messages = model.place_of(key), [*model.messages_of(dead.entry)]
            for offset in dead_offsets(dead) if place in stored else ():
                stored[place].add(offset)
                sent, message_id = messages[offset - dead.entry.first_offset]
                number = model.deliveries.queues[place[2:]].messages[offset].number
                if (sent.number, message_id) != (number, model.ids[place.topic_id, number]):
                    yield f"dead letters: {place} has {sent} with the ID {message_id} at {offset}"
        for key, cursor in pairs(model.view, keys.CURSORS, CursorState):
            if (place := model.place_of(key)) in stored:
                wanted = model.deliveries.positions[place].dead
                if stored[place] != wanted or cursor.dead_letters != len(wanted):
                    yield f"dead letters: {place} has {stored[place]} and counts {cursor.dead_letters}, not {wanted}"


def _different_replicas(world: Swarm) -> Iterator[str]:
    for model in _models(world):
        start, end = state_key(model.number, 0, b""), state_range_end(model.number, 0)
        for node in world.running():
            if [
                (key[len(start) :], value) for key, value in node.store.range(start, end, 1 << 30)
            ] != model.view.items():
                yield f"replicas: {node.name} has another state of shard {model.number}"


def _existing(world: Swarm) -> Iterator[str]:
    for thing in sorted(catalog.stored(world.logs[0].model.view) - {("user", ADMINISTRATOR.encode())}):
        yield f"deletion: {thing} cannot be deleted"
    # A group that was first used on another shard can be deleted once the metadata shard has adopted it.
    for model in _models(world):
        groups = lookup.group_records(model.view, "", 1 << 20)
        yield from (f"deletion: shard {model.number} keeps group {each.name}" for each in groups if each.info)


def _leftovers(world: Swarm) -> Iterator[str]:
    for model in _models(world):
        left = [key for key, _ in model.view.items() if not key.startswith(MAY_REMAIN) and key not in SINGLE_KEYS]
        if left:
            yield f"deletion: shard {model.number} keeps {left[:5]}"
