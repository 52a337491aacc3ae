"""A shard gets each state machine version as soon as all nodes support that version."""

from tallymq.service.controllers.versions import Versions
from tallymq.txn.model.types import MACHINE_VERSION_MIN, STATE_MACHINE_VERSION
from tallymq.txn.queries.cross_shard import recorded_version


async def test_a_node_of_the_last_release_holds_back_only_the_version_that_it_lacks(leader):
    cluster = leader.node.parts.cluster
    versions = Versions(cluster)

    async def versions_beside(supported: int) -> set[int]:
        leader.host.rules["node-2"] = supported
        await versions.raise_versions()
        versions.alarm.stop()
        return {recorded_version(shard.view) for shard in cluster.led()}

    assert await versions_beside(MACHINE_VERSION_MIN) == {MACHINE_VERSION_MIN}
    assert await versions_beside(STATE_MACHINE_VERSION) == {STATE_MACHINE_VERSION}
