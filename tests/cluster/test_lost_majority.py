"""The commands of docs/runbooks/lost-majority.md, on real clusters whose clients stay running."""

import re
import shlex
import shutil
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tallymq import Refused, Tally
from tests.compatibility.releases import code_of, python_environment
from tests.support.gateways import running_gateways
from tests.support.machine import typed
from tests.support.nodes import Cluster
from tests.support.operating import END_S, TOPIC, operating
from tests.support.paths import ROOT
from tests.support.releases import LATEST_RELEASE
from tests.support.waiting import wait_for
from tests.workloads.publishing import browse_all

PAGE = (ROOT / "docs/runbooks/lost-majority.md").read_text(encoding="utf-8")
(INSPECT, RECOVER, START), (MERGE,), _, (*ADDITIONS, HEALTH), (LIST, SHOW, COMMIT) = (
    [line.partition("#")[0] for line in block.splitlines()] for block in re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL)
)
SMALL = {"ballast_bytes": 0}


def on(node, line):
    return line.replace("node-1.toml", str(node.folder / "node.toml"))


def arguments(line, transaction_id=""):
    return [transaction_id if word == "ID" else word for word in shlex.split(line)[1:]]


def wait_replicated(operated, node):
    """Wait until the node has synced all that is committed now."""
    led = wait_for("all leaders", lambda: len(found := operated.led()) == 4 and found)

    def has(number):
        now = operated.led().get(number)
        peers = now.peers if now else ()
        return now and all(
            peer.synced_index >= led[number].status.majority_index for peer in peers if peer.node == node.name
        )

    wait_for(f"{node.name} to catch up", lambda: all(map(has, led)))


def destroy(operated, *nodes):
    for node in nodes:
        node.kill()
        shutil.rmtree(node.data)
        operated.cluster.nodes.remove(node)


def grow(operated, line):
    *_, verb, name = arguments(line)
    operation, joining = operated.begin(verb, name)
    node = operated.machine(name, joining)
    operated.cluster.nodes.append(node)
    node.start()
    operated.wait(operation)
    return node


def stored(operated):
    leaders, shards = operated.cluster.wait_leaders(), operated.cluster.create_topic(TOPIC).queue_shards
    addresses = [operated.cluster.node(leaders[shard]).client_address for shard in shards]
    return [browse_all(address, TOPIC, queue) for queue, address in enumerate(addresses)]


class Ledger:
    """One key of an ordered topic: its producer, a broadcast reader at `front`, and a consumer of the released SDK."""

    def __init__(self, stack, operated, front):
        url, database = operated.cluster.url, operated.folder / "books.db"
        operated.cluster.create_topic("ledger", 1, "key")
        self.db = stack.enter_context(closing(sqlite3.connect(database, timeout=END_S)))
        self.db.executescript(typed("tallymq migrate sqlite").stdout)
        self.db.executescript("PRAGMA journal_mode=WAL; CREATE TABLE applied (number, token)")
        released = python_environment(code_of(LATEST_RELEASE))
        command = [sys.executable, Path(__file__).with_name("inbox_client.py"), url, database]
        stack.callback(stack.enter_context(subprocess.Popen(command, env=released, stdin=subprocess.PIPE)).kill)
        self.producer = stack.enter_context(Tally(url, group="shop", timeout_s=END_S))
        self.broadcast = []
        reader = stack.enter_context(Tally(front.url, timeout_s=END_S))
        reader.consumer("ledger", broadcast=True, start_at="earliest")(lambda each: self.broadcast.append(each.json()))
        reader.start()

    def column(self, name):
        return [value for (value,) in self.db.execute(f"SELECT {name} FROM applied ORDER BY rowid")]

    def send(self, numbers):
        for number in numbers:
            self.producer.publish("ledger", number, key="lilei")
            wait_for(f"message {number}", lambda n=number: n in self.column("number") and n in self.broadcast, END_S)


@pytest.mark.needs_release
@pytest.mark.parametrize(
    "in_full", [pytest.param(False, marks=pytest.mark.long), pytest.param(True, marks=pytest.mark.soak)]
)
@pytest.mark.soak
def test_one_survivor_of_three_serves_again_after_three_commands(tmp_path, in_full):
    """In full, a gateway stays running too, and the cluster grows back."""
    with operating(tmp_path, **SMALL) as operated, ExitStack() as stack:
        survivor, *others = operated.cluster.nodes
        front = Cluster(stack.enter_context(running_gateways(operated.cluster))) if in_full else operated.cluster
        ledger = Ledger(stack, operated, front)
        ledger.send(range(3))
        forgotten, undecided = (ledger.producer.prepare(TOPIC, body) for body in ("forgotten", "undecided"))
        wait_replicated(operated, survivor)
        survivor.kill()
        refused = typed(on(survivor, RECOVER))
        assert (refused.returncode, "still running: node-2, node-3" in refused.stderr) == (1, True)
        # The survivor misses all of this, but the consumer's database keeps its attempt tokens.
        forgotten.commit()
        ledger.send(range(3, 9))
        destroy(operated, *others)

        shown = typed(on(survivor, INSPECT))
        assert (shown.returncode, "ledger" in shown.stdout, "--accept-data-loss" in shown.stderr) == (1, True, True)
        recovered = typed(on(survivor, RECOVER))
        assert (recovered.returncode, "in doubt: 2." in recovered.stdout) == (0, True), recovered.stderr
        survivor.arguments = arguments(on(survivor, START))
        survivor.start()
        survivor.wait_ready()

        ledger.send(range(9, 12))
        undecided.commit()
        with pytest.raises(Refused, match="needs an operator"):
            forgotten.rollback()
        assert "--earlier-epoch" in operated.tallymq(*arguments(HEALTH)).stdout
        assert [each["transaction_id"] for each in operated.ask(*arguments(LIST))] == [forgotten.id]
        assert "answered rollback" in operated.ask(*arguments(SHOW, forgotten.id))["events"][-1]["text"]
        operated.ask(*arguments(COMMIT, forgotten.id))
        assert sorted(body for queue in stored(operated) for body in queue) == [b"forgotten", b"undecided"]

        if in_full:
            for line in ADDITIONS:
                grow(operated, line)
            operated.wait_voters("node-1", "node-2", "node-3")
            wait_for("a healthy cluster", lambda: operated.tallymq(*arguments(HEALTH)).returncode == 0, END_S)
        ledger.send([12])
        assert ledger.column("number") == ledger.broadcast == list(range(13))
        tokens = ledger.column("token")
        assert tokens == sorted(set(tokens))
        assert tokens[9] >> 16 == int(re.search(r"epoch (\d+)", recovered.stdout)[1])


@pytest.mark.soak
def test_survivors_with_different_shards_are_merged_and_a_joined_node_can_be_recovered(tmp_path):
    with operating(tmp_path, nodes=4, replication_factor=3, **SMALL) as operated:
        operated.use("before")
        before, voters = stored(operated), wait_for("all leaders", operated.voters)
        survivor, *others = sorted(
            operated.cluster.nodes[:3], key=lambda node: sum(node.name in each for each in voters)
        )
        others.append(operated.cluster.nodes[3])
        operated.ask("shard", "add", "1", "--yes")
        for node in operated.cluster.nodes:
            node.kill()
        assert "Lost entirely" in typed(on(survivor, INSPECT)).stdout
        merged = typed(on(survivor, MERGE).replace("data-2", " --merge ".join(str(node.data) for node in others)))
        assert (merged.returncode, "Lost entirely" in merged.stdout) == (0, False), merged.stderr
        survivor.start()
        survivor.wait_ready()
        others[0].start()
        assert (others[0].process.wait(END_S), "from an earlier epoch" in others[0].tail()) == (1, True)
        destroy(operated, *others)
        assert stored(operated) == before

        joined = grow(operated, f"tallymq node add {others[0].name}")
        joined.kill()
        destroy(operated, survivor)
        recovered = typed(f"tallymqd recover --data {joined.data} --accept-data-loss")
        assert recovered.returncode == 0, recovered.stderr
        joined.arguments = ["--data", str(joined.data)]
        joined.start()
        joined.wait_ready()
        assert (stored(operated), len(operated.cluster.wait_leaders())) == (before, 5)
        operated.use("after")
        assert all(b"after" in queue for queue in stored(operated))
