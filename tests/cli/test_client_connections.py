"""`tallymq connection` on a real cluster."""

import threading
from contextlib import ExitStack

import grpc
import pytest

from tallymq.proto import messaging_pb2_grpc
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long
SMALL = {"free_bytes_min": 0, "ballast_bytes": 0, "segment_bytes": 4 << 20, "shards": 1}


def test_a_connection_to_another_node_is_listed_and_closed(bare_cli, tmp_path):
    with Cluster.create(tmp_path, 3, SMALL) as cluster:
        cluster.start()
        cluster.wait_leaders()
        first, other, _ = cluster.nodes

        def run(line, code=0):
            done = bare_cli("--server", first.client_address, "--timeout", "60s", "connection", *line.split())
            assert done.code == code, done.err
            return done

        ended = threading.Event()
        with other.channel() as channel, ExitStack() as stack:
            stack.callback(ended.set)
            stream = messaging_pb2_grpc.MessagingStub(channel).Produce(iter(ended.wait, True), timeout=60)
            (found,) = wait_for("the connection", lambda: run(f"list --node {other.name} -o json").data)
            assert (found["server"], found["protocol"], found["user"]) == (other.name, "grpc", None)
            assert found["address"] in run("list").out
            assert "at least one filter" in run("close --yes", 2).err
            assert "--yes" in run(f"close --address {found['address']}", 2).err
            assert run(f"close --address {found['address']} --yes -o json").data["count"] == 1
            assert stream.code() == grpc.StatusCode.UNAVAILABLE
        other.kill()
        assert f"no answer from {other.name}" in run("list").err
