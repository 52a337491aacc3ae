"""The tombstones of deleted groups are removed, and whatever they protected against stays impossible."""

import pytest
from msgspec.structs import replace

from tallymq.proto import admin_pb2
from tallymq.service.controllers import tombstones
from tallymq.service.core.consume.groups import copy_to_shard, is_unknown_to_metadata
from tallymq.service.core.errors import Refused
from tallymq.service.core.queries.topic_groups import groups_of
from tallymq.txn.consumption.group import default_group
from tallymq.txn.model.commands import (
    CreateTopic,
    DeletedGroup,
    DeleteGroup,
    DropGroup,
    ForgetGroups,
    JoinGroup,
    ResetQueue,
)
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.queries import lookup
from tests.support.service.running import Running
from tests.support.waiting import until

GROUP = "bank-b"


@pytest.fixture(autouse=True)
def no_minimum_age(monkeypatch):
    monkeypatch.setattr(tombstones, "KEPT_MS", 0)


def holders(node: Running, name: str = GROUP) -> list[int]:
    """Return the shards that have a group or a tombstone of this name."""
    return [number for number, shard in node.host.shards.items() if lookup.group_record(shard.view, name)]


async def create(node: Running, name: str = GROUP) -> None:
    await node.admin.PutGroup(admin_pb2.PutGroupRequest(name=name))
    await until(lambda: all(lookup.group(shard.view, name) for shard in node.host.shards.values()))


async def delete(node: Running, name: str = GROUP) -> int:
    """Delete a group in the metadata, and return the index of the deletion once the led shards have removed it."""
    shards = node.host.shards
    await shards[0].propose(DeleteGroup(name))

    def records():
        return [lookup.group_record(shard.view, name) for shard in shards.values() if shard.is_leader]

    await until(lambda: not any(each.info or each.leaving for each in records()))
    return records()[0].deletion


async def forget(node: Running) -> None:
    for _pass in ("notes the index", "acts on it"):
        await node.node.parts.shards.reconcile.tombstones._forget_all()


async def test_old_tombstones_are_removed_from_all_shards(instant, monkeypatch):
    monkeypatch.setattr(tombstones, "FORGOTTEN_AT_ONCE", 1)
    names = ("c", "b", "a", "again")
    for name in names:
        await create(instant, name)
        await delete(instant, name)
    await create(instant, "again")
    with monkeypatch.context() as patched:
        patched.setattr(tombstones, "KEPT_MS", 3_600_000)
        await forget(instant)
    assert all(holders(instant, name) == [*instant.host.shards] for name in names)
    await forget(instant)
    for shard in instant.host.shards.values():
        assert [(each.name, bool(each.info)) for each in lookup.group_records(shard.view, "", 9)] == [("again", True)]


async def test_the_metadata_keeps_a_tombstone_for_a_shard_that_is_away(instant):
    await create(instant)
    instant.host.lead(2, "")
    deletion = await delete(instant)
    await forget(instant)
    assert holders(instant) == [0, 2]
    early = ForgetGroups(deletion, (DeletedGroup(GROUP, deletion),))
    assert instant.host.shards[2]._apply(early, ()) == Rejection.GROUP_DELETING
    instant.host.lead(2, "node-1")
    await until(lambda: not lookup.group(instant.host.shards[2].view, GROUP))
    await forget(instant)
    assert holders(instant) == []


async def test_groups_from_before_and_after_the_removal_of_a_tombstone_are_the_same(instant):
    await create(instant)
    deletion, shards = await delete(instant), instant.host.shards
    await forget(instant)
    # The leader of shard 1 still sees the tombstone, and so does the next leader of shard 2.
    await shards[1].propose(replace(default_group(GROUP), deletion=deletion))
    shards[2]._apply(default_group(GROUP), ())
    shards[2]._apply(DropGroup(GROUP, deletion, 9), ())
    assert lookup.group(shards[2].view, GROUP) is not None
    await instant.admin.PutGroup(admin_pb2.PutGroupRequest(name=GROUP, settings={"attempts_max": 2}))
    await until(lambda: len({lookup.group(shard.view, GROUP) for shard in shards.values()}) == 1)
    assert [lookup.group(shard.view, GROUP).attempts_max for shard in shards.values()] == [2] * len(shards)
    assert await shards[1].propose(ResetQueue(GROUP, 0, "none", 1, 0, 0, 1, False, 9)) != Rejection.UNKNOWN_GROUP


async def test_a_stale_replica_of_a_shard_does_not_bring_back_a_forgotten_group(instant):
    await create(instant)
    stale = lookup.group_record(instant.host.shards[1].view, GROUP)
    await delete(instant)
    await forget(instant)
    assert not is_unknown_to_metadata(instant.host.shards[0], stale)


async def test_a_leader_with_stale_metadata_does_not_bring_back_a_forgotten_group(instant):
    await create(instant)
    parts, shard = instant.node.parts, instant.host.shards[1]
    # An earlier leader of the shard has seen a deletion that this node's metadata replica lacks.
    deletion = parts.cluster.metadata.applied_index + 1_000
    shard._apply(DropGroup(GROUP, deletion, 9), ())
    shard._apply(ForgetGroups(deletion, (DeletedGroup(GROUP, deletion),)), ())
    await parts.shards.reconcile._compare_all()
    with pytest.raises(Refused, match="METADATA_BEHIND"):
        await copy_to_shard(parts.cluster, shard, GROUP)
    assert 1 not in holders(instant)


async def test_an_added_queue_does_not_take_a_forgotten_group_from_a_stale_replica(instant):
    cluster, shards = instant.node.parts.cluster, instant.host.shards
    await create(instant)
    await shards[0].propose(CreateTopic("t", (2,), 3_600_000, 0))
    await until(lambda: lookup.queue(shards[2].view, "t", 0))
    await shards[2].propose(JoinGroup(GROUP, "t", cluster.topic("t").topic_id, (0,), False))
    assert await groups_of(cluster, cluster.topic("t")) == [GROUP]
    # The shard's other replicas have removed the group and its tombstone.
    instant.host.lead(2, "")
    deletion = await delete(instant)
    await shards[0].propose(ForgetGroups(deletion, (DeletedGroup(GROUP, deletion),)))
    with pytest.raises(Refused, match="NOT_LEADER"):
        await groups_of(cluster, cluster.topic("t"))


@pytest.mark.parametrize(("step_ms", "kept_ms", "is_kept"), [(7_200_000, 3_600_000, True), (-7_200_000, 0, False)])
async def test_a_step_of_the_clock_does_not_change_a_tombstones_age(instant, monkeypatch, step_ms, kept_ms, is_kept):
    monkeypatch.setattr(tombstones, "KEPT_MS", kept_ms)
    await create(instant)
    await delete(instant)
    cluster = instant.node.parts.cluster
    controller, now_ms = tombstones.Tombstones(cluster), cluster.now_ms
    await controller._forget_all()
    monkeypatch.setattr(cluster, "now_ms", lambda: now_ms() + step_ms)
    await controller._forget_all()
    controller.alarm.stop()
    assert bool(holders(instant)) == is_kept
