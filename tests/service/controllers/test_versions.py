"""A shard gets each state machine version as soon as all nodes support that version."""

from tallymq.service.controllers.versions import Versions
from tallymq.txn.queries.cross_shard import recorded_version


async def test_an_older_node_holds_back_only_the_versions_that_it_lacks(instant, monkeypatch):
    cluster = instant.node.parts.cluster
    versions = Versions(cluster)

    async def versions_beside(supported: int) -> set[int]:
        monkeypatch.setattr(cluster, "members_without_version", lambda _, each: {"old"} if each > supported else set())
        await versions.raise_versions()
        versions.alarm.stop()
        return {recorded_version(shard.view) for shard in cluster.led()}

    assert max(await versions_beside(13)) < 14
    assert await versions_beside(14) == {14}
    assert await versions_beside(15) == {15}
    assert await versions_beside(16) == {16}
