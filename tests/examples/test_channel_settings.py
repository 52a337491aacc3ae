"""The channel settings of docs/guides/grpc.md suit the server's ping policy, and replace a silent connection.

The clients ask for no heartbeats, so only their pings can notice the silence.
"""

import os
import re
import socket
import subprocess
import sys
from contextlib import ExitStack
from itertools import islice

import pytest

from tallymq.proto import broker_pb2, broker_pb2_grpc
from tests.proto.generating import go_module
from tests.support import nodejs, toolchains
from tests.support.nodes import Cluster
from tests.support.ports import free_port
from tests.support.programs import program_path
from tests.support.running import Program
from tests.support.tcp_proxy import TcpProxy
from tests.support.toolchains import ROOT

SAMPLES = {
    "go": ROOT / "tests/proto/go/channel/main.go",
    "java": ROOT / "tests/proto/java/src/main/java/bank/Nodes.java",
    "js": nodejs.PACKAGE / "test/channel.ts",
}
RUN_S = 120
QUIET_S = 55
"""Five pings. A server that finds them too frequent closes the connection at the fourth."""
JAVA = """package bank;
public class Probe {
  public static void main(String[] args) throws Exception {
    var broker = tallymq.v1.BrokerGrpc.newBlockingStub(Nodes.connect(System.getenv("TALLYMQ_SERVER")));
    var request = tallymq.v1.ChecksRequest.newBuilder().setProducerGroup("java").build();
    for (;; Thread.sleep(1000)) {
      try {
        broker.checks(request).forEachRemaining(check -> System.out.println(check.getId()));
      } catch (RuntimeException error) {
        System.out.println("broken " + error);
      }
    }
  }
}"""
PYTHON = """import os, time, grpc
from tallymq.proto import broker_pb2, broker_pb2_grpc
options = {"grpc.service_config": '{"loadBalancingConfig": [{"round_robin": {}}]}', "grpc.keepalive_time_ms": 10_000,
    "grpc.keepalive_timeout_ms": 5_000, "grpc.keepalive_permit_without_calls": 1, "grpc.use_local_subchannel_pool": 1,
    "grpc.http2.ping_timeout_ms": 5_000, "grpc.http2.max_pings_without_data": 0}
broker = broker_pb2_grpc.BrokerStub(grpc.insecure_channel("ipv4:" + os.environ["TALLYMQ_SERVER"], [*options.items()]))
while True:
    try:
        for check in broker.Checks(broker_pb2.ChecksRequest(producer_group="python")):
            print(check.id, flush=True)
    except grpc.RpcError as error:
        print("broken", error.details(), flush=True)
    time.sleep(1)
"""


@pytest.mark.parametrize("language", SAMPLES)
def test_the_guide_shows_the_settings_that_are_tested(language):
    (shown,) = re.findall(f"```{language}\n(.*?)```", (ROOT / "docs/guides/grpc.md").read_text("utf-8"), re.DOTALL)
    assert " ".join(shown.split()) in " ".join(SAMPLES[language].read_text("utf-8").split())


def build_clients(folder):
    """Return the command of each client, by its producer group."""
    toolchains.run(go_module(folder), "go", "build", "-buildvcs=false", "-o", str(folder / "channel"), "./channel")
    classes = toolchains.compile_maven(ROOT / "tests/proto/java")
    (folder / "Probe.java").write_text(JAVA, "utf-8")
    toolchains.run(folder, "javac", "-cp", classes, "-d", ".", "Probe.java")
    return {
        "go": [folder / "channel"],
        "java": [program_path("java"), *toolchains.QUICK_JVM, "-cp", f"{classes}:{folder}", "bank.Probe"],
        "node": nodejs.program("channel"),
        "python": [sys.executable, "-P", "-c", PYTHON],
    }


@pytest.mark.soak
@pytest.mark.needs_buf
@pytest.mark.needs_go
@pytest.mark.needs_java
@pytest.mark.needs_npm
def test_each_client_passes_over_dead_nodes_keeps_a_quiet_connection_and_replaces_a_silent_one(tmp_path):
    commands = build_clients(tmp_path)
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster.create(tmp_path / "nodes", node_count=1))
        cluster.start()
        cluster.create_topic("transfers")
        broker = broker_pb2_grpc.BrokerStub(stack.enter_context(cluster.nodes[0].channel()))
        proxy = stack.enter_context(TcpProxy(cluster.addresses))
        hung = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        nodes = f"127.0.0.1:{hung.getsockname()[1]},127.0.0.1:{free_port()},{proxy.address}"
        clients = {}
        for group, command in commands.items():
            with (tmp_path / f"{group}.txt").open("wb") as file:
                process = subprocess.Popen(
                    command, env=os.environ | {"TALLYMQ_SERVER": nodes}, stdout=file, stderr=file
                )
            clients[group] = Program(process, tmp_path / f"{group}.txt")
            stack.callback(clients[group].kill)
        stack.callback(lambda: print({group: client.output for group, client in clients.items()}))

        def check_each():
            for group, client in clients.items():
                request = {"producer_group": group, "messages": [{"topic": "transfers"}], "check_after_ms": 1_000}
                prepared = broker.Prepare(broker_pb2.PrepareTransactionRequest(**request), timeout=RUN_S)
                client.wait_to_print(prepared.id)
                broker.Rollback(broker_pb2.EndTransactionRequest(transaction_id=prepared.transaction_id), timeout=RUN_S)

        check_each()
        clock = broker.Checks(broker_pb2.ChecksRequest(producer_group="clock", heartbeat_ms=1_000))
        assert len(list(islice(clock, QUIET_S))) == QUIET_S
        assert proxy.accepted == len(clients)
        assert not any("broken" in client.output for client in clients.values())
        proxy.forget()
        check_each()
