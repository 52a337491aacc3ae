"""The format of the entries that a leader writes."""

import asyncio

from tallymq.proto import replicated_pb2
from tallymq.raftlog.transport.codec import LENGTH
from tallymq.txn.model.commands import Expire, RaiseVersion
from tallymq.txn.model.types import PACKED_ENTRIES_VERSION
from tests.hotpath.loop import VirtualLoop
from tests.hotpath.nodes import NAMES, connected
from tests.support.waiting import until


async def format_after(shard, version):
    """Raise the shard to a version, and return the format of its next entry."""
    await shard.propose(RaiseVersion(version))
    await shard.propose(Expire(1))
    entry = shard.number, shard.applied_index
    (length,) = LENGTH.unpack(shard._log.read_slice(*entry, 0, LENGTH.size))
    return replicated_pb2.Entry.FromString(shard._log.read_slice(*entry, LENGTH.size, length)).format_version


def test_a_leader_packs_commands_only_once_its_shard_has_recorded_the_version(tmp_path):
    async def run():
        with connected(tmp_path, NAMES) as nodes:
            replicas = [node.host.shards[1] for node in nodes]
            await until(lambda: any(each.is_leader for each in replicas))
            leader = next(each for each in replicas if each.is_leader)
            assert await format_after(leader, PACKED_ENTRIES_VERSION - 1) == 1
            assert await format_after(leader, PACKED_ENTRIES_VERSION) == 2

    asyncio.run(run(), loop_factory=VirtualLoop)
