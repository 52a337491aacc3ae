"""Change the membership of a running cluster through the CLI, under load and with crashes."""

import asyncio
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import grpc
import pytest

from tallymq.proto import admin_pb2, admin_pb2_grpc
from tallymq.service.auth.tokens import parse
from tests.support.nodes import CALL_S, Node
from tests.support.operating import END_S, TOPIC, Operated, operating
from tests.support.ports import free_port
from tests.support.waiting import wait_for
from tests.workloads.publishing import Publishing, browse_all

pytestmark = pytest.mark.long

CALLERS = 4
LIVELY = 100
"""The number of messages that must be acknowledged between two changes."""


@pytest.fixture
def operated(tmp_path: Path) -> Iterator[Operated]:
    with operating(tmp_path) as cluster:
        yield cluster


@asynccontextmanager
async def load(operated: Operated, *ports: int) -> AsyncIterator[Publishing]:
    """Publish throughout, also to new nodes on `ports`. Then assert that each acknowledged message is stored once."""
    addresses = [node.client_address for node in operated.cluster.nodes] + [f"127.0.0.1:{port}" for port in ports]
    publishing = Publishing(addresses, TOPIC, CALLERS)
    await publishing.start()
    try:
        await publishing.until(LIVELY)
        yield publishing
        await publishing.until(LIVELY)
    finally:
        await publishing.stop()
    leaders = operated.cluster.wait_leaders()
    for queue in range(4):
        stored = browse_all(operated.cluster.node(leaders[shard_of(operated, queue)]).client_address, TOPIC, queue)
        assert len(stored) == len(set(stored)), "nothing is stored twice"
        missing = {one.body for one in publishing.acknowledged if one.queue == queue} - set(stored)
        assert not missing, f"{len(missing)} acknowledged messages of queue {queue} are lost"


def shard_of(operated: Operated, queue: int) -> int:
    return operated.cluster.create_topic(TOPIC).queue_shards[queue]


@pytest.mark.soak
async def test_three_nodes_become_five_and_three_again_under_load(operated: Operated) -> None:
    ports = {name: free_port() for name in ("node-4", "node-5")}
    async with load(operated, *ports.values()) as publishing:
        for name, port in ports.items():
            operation, joining = await asyncio.to_thread(operated.begin, "add", name)
            node = operated.machine(name, joining, client_port=port)
            operated.cluster.nodes.append(node)
            node.start()
            await asyncio.to_thread(operated.wait, operation)
            await publishing.until(LIVELY)
        await asyncio.to_thread(operated.wait_voters, "node-1", "node-2", "node-3", "node-4", "node-5")
        sixth = await asyncio.to_thread(operated.tallymq, "node", "add", "node-6", "--yes", "--no-wait")
        assert (sixth.returncode, "the maximum number of nodes" in sixth.stderr + sixth.stdout) == (4, True)
        for name in ("node-1", "node-2"):
            await asyncio.to_thread(operated.remove, name)
            await publishing.until(LIVELY)
        await asyncio.to_thread(operated.wait_voters, "node-3", "node-4", "node-5")
    listed = await asyncio.to_thread(operated.stages)
    assert {name for name, stage in listed.items() if stage == "joined"} == {"node-3", "node-4", "node-5"}


@pytest.mark.soak
def test_a_machine_joins_also_while_a_node_leads_that_cannot_sign_its_certificate(tmp_path: Path) -> None:
    with operating(tmp_path, signs=("node-2",)) as operated:
        if operated.cluster.wait_leaders()[0] != "node-3":
            operated.ask("shard", "transfer", "0", "node-3", "--yes")
        operation, joining = operated.begin("add", "node-4")
        assert f"--join {operated.cluster.node('node-2').client_address} " in joining.command
        node = operated.machine("node-4", joining)
        operated.cluster.nodes.append(node)
        node.start()
        operated.wait(operation)
        operated.wait_voters("node-1", "node-2", "node-3", "node-4")
        assert "to a node with the CA key" in operated.cluster.node("node-3").log.read_text(encoding="utf-8")


@pytest.mark.parametrize("words", [("add", "node-4"), ("replace", "node-3", "node-4")], ids=lambda words: words[0])
@pytest.mark.soak
async def test_a_new_node_becomes_a_voter_whichever_node_is_killed_meanwhile(
    operated: Operated, words: tuple[str, ...]
) -> None:
    port = free_port()
    async with load(operated, port):
        await asyncio.to_thread(join_among_kills, operated, words, port)


def join_among_kills(operated: Operated, words: tuple[str, ...], port: int) -> None:
    operation, joining = operated.begin(*words)
    kill_the_leader(operated)
    node = operated.machine("node-4", joining, client_port=port)
    operated.cluster.nodes.append(node)
    kill_at(node, "certificates/node-key.pem")
    kill_at(node, "node.toml")
    # The new node has joined and is down, so the operation cannot finish before this kill, unlike those below.
    kill_the_leader(operated)
    assert operated.ask("operation", "show", str(operation))["stage"] == "running"
    kill_at(node, "node.json")
    node.start()
    watching = watch(operated, operation)
    wait_for("node-4 to listen or count", lambda: has_replicas(operated, "node-4"), END_S)
    end(watching, signal.SIGKILL)
    kill_the_leader(operated)
    if words[0] == "replace":
        # The replaced node may be removed, leaving or still a voter.
        operated.cluster.node("node-3").kill()
        operated.cluster.node("node-3").start()
    operated.wait(operation)
    operated.wait_voters("node-1", "node-2", *(("node-3",) if words[0] == "add" else ()), "node-4")
    assert (operated.stages().get("node-3") == "joined") == (words[0] == "add")


@pytest.mark.parametrize("words", [("add", "node-4"), ("replace", "node-3", "node-4")], ids=lambda words: words[0])
@pytest.mark.soak
def test_an_operation_can_be_cancelled_after_its_cli_was_killed_with_the_token(
    operated: Operated, words: tuple[str, ...]
) -> None:
    operation = str(kill_who_asks(operated, *words))
    kill_the_leader(operated)
    operated.ask("operation", "cancel", operation, "--yes", "--no-wait")
    wait_for("its end", lambda: operated.ask("operation", "show", operation)["stage"] == "cancelled", END_S)
    operated.wait_voters("node-1", "node-2", "node-3")
    assert {name for name, stage in operated.stages().items() if stage != "removed"} == {"node-1", "node-2", "node-3"}


@pytest.mark.parametrize("step", ["begun", "leaving"])
@pytest.mark.soak
async def test_a_removal_completes_whichever_node_is_killed_meanwhile(operated: Operated, step: str) -> None:
    async with load(operated):
        await asyncio.to_thread(remove_among_kills, operated, step)


def remove_among_kills(operated: Operated, step: str) -> None:
    """Kill the CLI as soon as its request is accepted, then a leader or the node being removed."""
    operation = kill_who_asks(operated, "remove", "node-3")
    if step == "begun":
        kill_the_leader(operated)
    else:
        operated.cluster.node("node-3").kill()
        operated.cluster.node("node-3").start()
    end(watch(operated, operation), signal.SIGKILL)
    kill_the_leader(operated)
    operated.wait(operation)
    operated.wait_voters("node-1", "node-2")
    assert operated.stages().get("node-3", "removed") == "removed"


def kill_who_asks(operated: Operated, *words: str) -> int:
    """Request the cluster's first change, kill the CLI once it is accepted, and return the operation ID."""
    asking = subprocess.Popen(
        operated.command("node", *words, "--yes"), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    found = wait_for("the operation", lambda: operated.ask("operation", "list"), END_S)
    end(asking, signal.SIGKILL)
    return int(found[0]["operation"])


def kill_at(node: Node, file: str) -> None:
    """Start a joining node and kill it once it has written this file in its data directory."""
    node.start()
    wait_for(f"{file} of {node.name}", lambda: has_come_to(node, node.data / file), END_S)
    node.kill()


def kill_the_leader(operated: Operated) -> None:
    """Kill the metadata leader and restart it at once."""
    leader = operated.cluster.node(operated.cluster.wait_leaders()[0])
    leader.kill()
    leader.start()


def watch(operated: Operated, operation: int, *servers: str) -> subprocess.Popen[str]:
    """Start `tallymq operation wait`, connected only to `servers` if any are given."""
    server = ",".join(servers) or operated.cluster.addresses
    words = [sys.executable, "-m", "tallymq.cli", "--server", server, "operation", "wait", str(operation)]
    with (operated.folder / "watching.txt").open("wb") as said:
        return subprocess.Popen(words, stdout=said, stderr=said, stdin=subprocess.DEVNULL, text=True)


def end(program: subprocess.Popen[Any], how: signal.Signals) -> int:
    program.send_signal(how)
    return program.wait(END_S)


@pytest.mark.soak
def test_progress_survives_ctrl_c_and_the_death_of_the_node_it_talked_to(operated: Operated) -> None:
    said = operated.folder / "watching.txt"
    operation, joining = operated.begin("add", "node-4")
    watching = watch(operated, operation)
    wait_for("a word on the token", lambda: "node-4 has not joined yet" in said.read_text(), END_S)
    assert end(watching, signal.SIGINT) == 130
    assert f"`tallymq operation wait {operation}` follows it again" in said.read_text()
    node = operated.machine("node-4", joining)
    node.start()
    wait_for("node-4 to have joined", lambda: has_come_to(node, node.data / "node.toml"), END_S)
    node.kill()
    assert operated.ask("operation", "show", str(operation))["stage"] == "running"
    talked_to = next(each for each in operated.cluster.nodes if each.name != operated.cluster.wait_leaders()[0])
    watching = watch(operated, operation, talked_to.client_address)
    wait_for("how far it is", lambda: PROGRESS.search(said.read_text()), END_S)
    talked_to.kill()
    node.start()
    assert watching.wait(END_S) == 0, said.read_text()
    assert re.search(r"STAGE: +done", said.read_text())
    talked_to.start()
    operated.cluster.nodes.append(node)
    operated.wait_voters("node-1", "node-2", "node-3", "node-4")


PROGRESS = re.compile(r"[0-4] of 4 shards, \d+ %, about \S+ \S+ of \S+ \S+")
"""Shards, percentage and bytes. The time estimate appears only after progress (`tests/cli/test_operations.py`)."""


def has_come_to(node: Node, mark: Path) -> bool:
    """Return whether a joining node has written a file, asserting that it has not exited before that."""
    assert mark.exists() or node.is_running, node.tail()
    return mark.exists()


def has_replicas(operated: Operated, name: str) -> bool:
    for node in operated.cluster.nodes:
        if node.is_running:
            try:
                with grpc.insecure_channel(node.client_address) as channel:
                    stub = admin_pb2_grpc.AdminStub(channel)
                    shards = stub.ListShards(admin_pb2.ListShardsRequest(), timeout=CALL_S).shards
            except grpc.RpcError:
                continue
            if any(name in (*each.voters, *each.learners) for each in shards):
                return True
    return False


async def test_a_dead_node_is_replaced_and_one_that_lost_its_disk_comes_back(operated: Operated) -> None:
    async with load(operated) as publishing:
        dead = operated.cluster.node("node-3")
        dead.kill()
        operation, joining = await asyncio.to_thread(operated.begin, "replace", "node-3", "node-4")
        other = operated.machine("node-4", joining)
        other.start()
        operated.cluster.nodes[2] = other
        await asyncio.to_thread(operated.wait, operation)
        await asyncio.to_thread(operated.wait_voters, "node-1", "node-2", "node-4")
        dead.start()
        await publishing.until(LIVELY)
        lost = operated.cluster.node("node-2")
        lost.kill()
        assert lost.data is not None
        shutil.rmtree(lost.data)
        operation, joining = await asyncio.to_thread(operated.begin, "replace", "node-2", "node-2")
        again = operated.machine("node-2", joining, "node-2-again")
        again.start()
        operated.cluster.nodes[1] = again
        await asyncio.to_thread(operated.wait, operation)
        await asyncio.to_thread(operated.wait_voters, "node-1", "node-2", "node-4")
        dead.kill()


@pytest.mark.soak
def test_wrong_used_and_expired_tokens_are_rejected(operated: Operated) -> None:
    operation, joining = operated.begin("add", "node-4")
    wrong = joining._replace(token=replace(parse(joining.token), secret=bytes(32)).text)
    refused(operated.machine("node-4", wrong, "wrong"), "did not issue this join token")
    right = operated.machine("node-4", joining)
    operated.cluster.nodes.append(right)
    right.start()
    operated.wait(operation)
    refused(operated.machine("node-4", joining, "thief"), "already used with a different key")
    late, joining = operated.begin("add", "node-5", "--token-lifetime", "1s")
    wait_for("the token's end", lambda: operated.ask("operation", "show", str(late))["stage"] == "failed", END_S)
    refused(operated.machine("node-5", joining), "The join token has expired.")
    operated.wait_voters("node-1", "node-2", "node-3", "node-4")
    assert operated.stages().get("node-5", "removed") == "removed"


def refused(node: Node, why: str) -> None:
    node.start()
    assert node.process is not None
    assert node.process.wait(END_S) == 1
    assert why in node.tail()
    assert node.data is not None
    assert not (node.data / "node.toml").exists()


@pytest.mark.soak
def test_nodes_with_a_copied_or_emptied_data_directory_are_rejected(operated: Operated) -> None:
    original, others = operated.cluster.node("node-1"), [operated.cluster.node(name) for name in ("node-2", "node-3")]
    original.stop()
    copy = Node("copy", operated.folder / "copy")
    shutil.copytree(original.folder, copy.folder)
    text = (copy.folder / "node.toml").read_text(encoding="utf-8")
    places = [("folder", "{}"), ("client_address", 'listen = "{}"'), ("peer_address", 'listen_peers = "{}"')]
    for attribute, line in [*places, ("metrics_port", "127.0.0.1:{}")]:
        ours, theirs = (line.format(getattr(node, attribute)) for node in (original, copy))
        assert ours in text
        text = text.replace(ours, theirs)
    (copy.folder / "node.toml").write_text(text, encoding="utf-8")
    said_bytes = {node.log: node.log.stat().st_size for node in others}
    original.start()
    # A peer that has not seen this start of the original would mistake the copy for it.
    for log, size in said_bytes.items():
        wait_for(
            "node-1 to be met", lambda log=log, size=size: b"connected with node node-1" in log.read_bytes()[size:]
        )
    original.wait_ready()
    before = operated.voters()
    # The first time, a peer rejects the copy and it exits. The second time, it rejects its directory at startup.
    for how in ("the node stopped: The data directory", "tallymqd: The data directory"):
        copy.start()
        assert copy.process is not None
        assert copy.process.wait(END_S) == 1
        last = copy.log.read_text().splitlines()[-1]
        assert how in last
        assert "is one of two copies that node-1 has run with" in last
    assert operated.voters() == before == {("node-1", "node-2", "node-3")}
    assert original.is_ready()
    emptied = others[1]
    emptied.kill()
    shutil.rmtree(emptied.data)
    emptied.start()
    assert emptied.process is not None
    assert emptied.process.wait(END_S) == 1
    assert "run `tallymq node replace node-3 node-3`" in emptied.tail()
    operation, joining = operated.begin("replace", "node-3", "node-3")
    again = operated.machine("node-3", joining, "node-3-again")
    operated.cluster.nodes[2] = again
    again.start()
    operated.wait(operation)
    operated.wait_voters("node-1", "node-2", "node-3")


@pytest.mark.soak
def test_a_cluster_with_a_joined_node_changes_all_its_addresses(operated: Operated) -> None:
    operation, joining = operated.begin("add", "node-4")
    joined = operated.machine("node-4", joining)
    nodes = operated.cluster.nodes
    files = [*(node.folder / "node.toml" for node in nodes), joined.data / "node.toml"]
    nodes.append(joined)
    joined.start()
    operated.wait(operation)
    for node in nodes:
        node.stop()
    for node in nodes:
        before = (node.client_address, node.peer_address)
        node.client_port = free_port()
        node.peer_port = free_port()
        for file in files:
            file.write_text(
                file.read_text().replace(before[0], node.client_address).replace(before[1], node.peer_address)
            )
    joined.arguments = ["--data", str(joined.data)]
    operated.cluster.start()
    places = {node.name: (node.client_address, node.peer_address) for node in nodes}
    wait_for("the new addresses", lambda: operated.places() == places, END_S)
    operated.wait_voters(*places)


@pytest.mark.soak
def test_a_node_that_changes_its_address_is_found_and_registered_there(operated: Operated) -> None:
    """The peers normally dial this node but do not know its new address, so it dials them."""
    node = operated.cluster.node("node-3")
    node.stop()
    file = node.folder / "node.toml"
    text = file.read_text(encoding="utf-8")
    for key, attribute in (("listen", "client_port"), ("listen_peers", "peer_port")):
        line = f'{key} = "{node.host}:{{}}"'
        before, after = getattr(node, attribute), free_port()
        assert line.format(before) in text
        text = text.replace(line.format(before), line.format(after))
        setattr(node, attribute, after)
    file.write_text(text, encoding="utf-8")
    node.start()
    wait_for("its place", lambda: operated.places()["node-3"] == (node.client_address, node.peer_address), END_S)
    node.wait_ready(END_S)
