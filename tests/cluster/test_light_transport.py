"""Real nodes with mutual TLS, a blocking client on the light transport, and a leader that stops or is killed."""

import os

import pytest

from tallymq import Tally, Tls
from tests.support.nodes import Cluster
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.soak
SMALL = {"free_bytes_min": 0, "ballast_bytes": 0, "segment_bytes": 4 << 20, "shards": 1}


def test_a_client_follows_the_leader_to_the_light_transport_and_stores_each_message_once(tmp_path):
    with Cluster.create(tmp_path, 3, SMALL, operator="root") as cluster:
        cluster.start()
        cluster.create_topic("t", 1)
        own = cluster.nodes[0].certificates
        offsets = []
        with Tally(cluster.url, tls=Tls(own.ca, own.certificate, own.key), timeout_s=WAIT_S) as tally:

            def light_leader():
                offsets.append(tally.publish("t", b"x").offset)
                leader = cluster.leaders().get(0)
                return tally.admin.list_connections(server=leader, protocol="light").connections and leader

            for end in ("stop", "kill"):
                leader = cluster.node(wait_for("a light connection to the leader", light_leader))
                offsets.append(tally.publish("t", os.urandom(3_000_000)).offset)
                getattr(leader, end)()
                offsets.append(tally.publish("t", b"x").offset)
                assert "Traceback" not in leader.tail(1_000)
                leader.start()
                leader.wait_ready()
            wait_for("a light connection to the leader", light_leader)
    assert offsets == list(range(len(offsets)))
