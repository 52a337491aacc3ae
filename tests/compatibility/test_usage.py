"""The usage counters of quotas come out right on the states that a release wrote."""

import json
from types import SimpleNamespace

import pytest

from tests.compatibility import archives
from tests.compatibility.internals import CountUsage, Put, is_counted, keys, open_source
from tests.compatibility.releases import cases
from tests.support.reference_counts import wrong_usage
from tests.support.releases import FIRST_RELEASE, LATEST_RELEASE
from tests.support.view import Shard

ARCHIVES = [*cases("one-node.data.tar.xz", in_ci=FIRST_RELEASE), *cases("features.tar.xz", in_ci=LATEST_RELEASE)]


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("archive", ARCHIVES)
def test_a_releases_state_is_counted_exactly(archive, tmp_path):
    (node,) = archives.unpack(archive, tmp_path)[0].nodes
    identity, counters = json.loads((node.data / "node.json").read_text()), set()
    shards = identity["shard_count"]
    settings = SimpleNamespace(
        cluster=identity["cluster"], shard_count=shards, replication_factor=5, segment_bytes=1 << 20
    )
    with open_source(node.data, settings) as source:
        for number in range(shards):
            shard = Shard()
            shard.index = 1 << 32
            shard.view.fold([Put(*pair) for pair in source.replica(number).view.range(b"A", b"\xff", 1 << 20)])
            while not is_counted(shard.view):
                shard.do(CountUsage(2))
            assert not wrong_usage(shard.view)
            counters |= {key[:2] for key, _ in shard.view.range(b"A", b"\xff", 1 << 20)}
    assert keys.QUEUE_USAGE in counters
    assert (keys.SESSION_USAGE in counters) == ("features" in archive.name)
