"""A trial of `python -m benchmarks.failover` on a real cluster."""

import pytest

from benchmarks.failover import FAULTS, INTERVAL_S, trial
from tests.support.nodes import Cluster


@pytest.mark.long
def test_a_trial_outlasts_a_frozen_leader(tmp_path):
    with Cluster.create(tmp_path) as cluster:
        cluster.start()
        assert min(trial(cluster, FAULTS["SIGSTOP"])) > INTERVAL_S
        assert [node.is_running for node in cluster.nodes].count(False) == 1
