"""`tallymq node add|remove|replace`, `shard transfer` and `operation` print a plan, then progress."""

import os
import re
import signal
import subprocess
import sys
from dataclasses import replace

import pytest

from tallymq._shared.cluster.joining import admitting
from tallymq._shared.cluster.progress import OperationProgress, Speed, line_of
from tallymq._shared.cluster.survey import Answer, Survey
from tallymq.proto import admin_pb2 as admin
from tests.cli import replies
from tests.cli.canned import Canned, Refuse
from tests.support.cli.outcome import Tallymq, Terminal

pytestmark = pytest.mark.sample(1, rest="long")

NUMBER = 4_711
TOKEN = "tallymq1.node-4.secret.-"
PROGRAM = (sys.executable, "-P", "-m", "tallymq.cli")
DEADLINE_S = 60
STEPS = [
    admin.PlanStep(kind=admin.PLAN_STEP_KIND_JOIN, node="node-4", text="node-4 joins."),
    admin.PlanStep(kind=admin.PLAN_STEP_KIND_COPY, node="node-4", shards=[0, 1], text="It gets copies."),
]
STEP_ITEMS = [
    {"kind": "join", "node": "node-4", "shards": [], "text": "node-4 joins."},
    {"kind": "copy", "node": "node-4", "shards": [0, 1], "text": "It gets copies."},
]
ITEM = {
    "operation": NUMBER, "kind": "add", "node": "node-4", "by": None, "principal": "han", "begun_time": replies.TIME,
    "stage": "running", "ended_time": None, "text": None, "wants": "node-4", "unwanted": None, "waits_for": "node-4",
    "token_end_time": "2026-11-22T17:34:56.123Z",
}  # fmt: skip
CHANGES = {
    "AddNode": ("node", "add", "node-4"),
    "ReplaceNode": ("node", "replace", "node-2", "node-4"),
    "RemoveNode": ("node", "remove", "node-4"),
    "TransferShard": ("shard", "transfer", "2", "node-2"),
    "CancelOperation": ("operation", "cancel", str(NUMBER)),
}


def operation(stage: int = admin.OPERATION_STAGE_RUNNING, *, waits: bool = True, text: str = "") -> admin.Operation:
    ended = stage not in (admin.OPERATION_STAGE_RUNNING, admin.OPERATION_STAGE_CANCELLING)
    waits = waits and not ended
    return admin.Operation(
        operation=NUMBER, kind=admin.OPERATION_KIND_ADD, node="node-4", principal="han",
        begun_time_ms=replies.TIME_MS, stage=stage, ended_time_ms=replies.TIME_MS + 1_000 if ended else 0, text=text,
        wants="" if ended else "node-4", waits_for="node-4" if waits else "",
        token_end_time_ms=replies.TIME_MS + 3_600_000 if waits else 0,
    )  # fmt: skip


DONE = operation(admin.OPERATION_STAGE_DONE)


def shard(number: int, synced_index: int, *, votes: bool) -> admin.ShardReport:
    made = admin.ShardReport(
        status=admin.ShardStatus(shard=number, leader="node-1", term=1, last_index=1_000, health="ok"), leads=True,
        voters=["node-1", *(["node-4"] if votes else [])], learners=[] if votes else ["node-4"],
    )  # fmt: skip
    made.peers.add(node="node-4", connected=True, synced_index=synced_index, behind_entries=1_000 - synced_index)
    return made


def be_a_cluster(server: Canned, *, admits: bool = True, plans: int = 1) -> None:
    """Make the server act as the single node node-1, which can sign certificates. It expects `plans` dry runs."""
    status = admin.NodeStatus(node="node-1", client_address=server.address, connected=True)
    report = admin.NodeReport(version="1", admits=admits, log_bytes=200 << 20)
    server.will("GetNode", admin.GetNodeReply(cluster="tally", node=status, report=report))
    server.will("ListNodes", admin.ListNodesReply(cluster="tally", node="node-1", nodes=[status]))
    shards = [shard(0, 1_000, votes=True), shard(1, 500, votes=False)]
    server.will("ListShards", admin.ListShardsReply(cluster="tally", node="node-1", shards=shards))
    server.will("AddNode", *[admin.AddNodeReply(steps=STEPS)] * plans, admin.AddNodeReply(
        steps=STEPS, operation=operation(), token=TOKEN,
    ))  # fmt: skip
    server.will("ReplaceNode", *[admin.ReplaceNodeReply(steps=STEPS)] * plans, admin.ReplaceNodeReply(
        steps=STEPS, operation=operation(), token=TOKEN,
    ))  # fmt: skip
    begun = operation(waits=False)
    server.will(
        "RemoveNode", *[admin.RemoveNodeReply(steps=STEPS)] * plans, admin.RemoveNodeReply(steps=STEPS, operation=begun)
    )
    server.will(
        "TransferShard",
        admin.TransferShardReply(steps=STEPS[1:], leader="node-1"),
        admin.TransferShardReply(steps=STEPS[1:], leader="node-2"),
    )
    cancelled = operation(admin.OPERATION_STAGE_CANCELLED)
    server.will(
        "CancelOperation",
        admin.CancelOperationReply(operation=operation()),
        admin.CancelOperationReply(operation=cancelled),
    )
    server.will("GetOperation", admin.GetOperationReply(operation=DONE))


@pytest.fixture(autouse=True)
def _cluster(server: Canned) -> None:
    be_a_cluster(server)


def test_node_add_prints_the_one_command_for_the_new_machine(tallymq: Tallymq, server: Canned) -> None:
    added = tallymq("node", "add", "node-4", "--zone", "room-2", "--token-lifetime", "15m", "--yes", "--no-wait")
    assert added.code == 0
    command = f"tallymqd --join {server.address} --token - --listen ADDRESS:7070 --listen-peers ADDRESS:7071"
    assert added.out == f"{command}\n{TOKEN}\n"
    assert added.err.splitlines() == [
        "1. node-4 joins.",
        "2. It gets copies.",
        "Run this on the new machine, ADDRESS being where the other nodes reach it, and give it the token,",
        "shown this once, as its first line:",
        f"Operation {NUMBER} continues in the background; `tallymq operation wait {NUMBER}` follows it again.",
        "After the last change of nodes, run `tallymq cluster rebalance` to share the load.",
    ]
    asked = {"node": "node-4", "zone": "room-2", "token_lifetime_ms": 900_000}
    assert server.asked["AddNode"] == [admin.AddNodeRequest(**asked, dry_run=True), admin.AddNodeRequest(**asked)]


@pytest.mark.parametrize("words", [CHANGES["AddNode"], CHANGES["ReplaceNode"]], ids=["add", "replace"])
def test_programs_get_the_token_before_anything_is_waited_for(tallymq: Tallymq, words: tuple[str, ...]) -> None:
    added = tallymq(*words, "--yes", "-o", "json")
    assert added.code == 0
    command = added.data["join_command"]
    assert " --token - " in command, "the token must not appear in the process list"
    assert added.data == {"operation": ITEM, "token": TOKEN, "join_command": command, "steps": STEP_ITEMS}


def test_each_warning_of_a_plan_has_its_own_line_except_for_programs(tallymq: Tallymq, server: Canned) -> None:
    text = "node-4 leaves. Warning: one signer. Warning: No zone."
    server.will("RemoveNode", admin.RemoveNodeReply(steps=[admin.PlanStep(text=text)]))
    words = (*CHANGES["RemoveNode"], "--dry-run")
    assert tallymq(*words).out == "1. node-4 leaves.\nWarning: one signer.\nWarning: No zone.\n"
    assert tallymq(*words, "-o", "json").data["steps"][0]["text"] == text


def test_a_removal_is_followed_to_its_end(tallymq: Tallymq, server: Canned) -> None:
    server.will(
        "GetOperation",
        admin.GetOperationReply(operation=operation(waits=False)),
        admin.GetOperationReply(operation=DONE),
    )
    removed = tallymq("node", "remove", "node-4", "--yes")
    assert removed.code == 0
    assert removed.out.splitlines()[4] == "STAGE:           done"
    # The node is a voter of one shard and has half of the other: 100% and 45%.
    assert removed.err.splitlines() == [
        "1. node-4 joins.", "2. It gets copies.", "1 of 2 shards, 72 %, about 150.0 MiB of 200.0 MiB",
        "node-4 is no longer a member: stop it. The other nodes hold all its data.",
        "After the last change of nodes, run `tallymq cluster rebalance` to share the load.",
    ]  # fmt: skip
    assert tallymq("node", "remove", "node-4", "--yes", "-o", "json").data["steps"] == STEP_ITEMS


def test_a_shard_without_a_replica_on_the_new_node_is_not_waited_for(tallymq: Tallymq, server: Canned) -> None:
    running = operation(waits=False)
    running.wanted_shards.append(0)
    server.will("GetOperation", admin.GetOperationReply(operation=running), admin.GetOperationReply(operation=DONE))
    waited = tallymq("operation", "wait", str(NUMBER))
    assert (waited.code, waited.err) == (0, "2 of 2 shards, 100 %, about 200.0 MiB of 200.0 MiB\n")


def test_a_new_non_voter_is_complete_once_it_has_its_replica(
    tallymq: Tallymq, server: Canned, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallymq.admin.membership.POLL_S", 0.0)
    listening = [shard(0, synced_index, votes=False) for synced_index in (250, 500, 1_000)]
    for each in listening:
        each.voters.extend(f"node-{number}" for number in (2, 3, 5, 6))
    server.will("ListShards", *(admin.ListShardsReply(cluster="tally", shards=[each]) for each in listening))
    running = admin.GetOperationReply(operation=operation(waits=False))
    server.will("GetOperation", running, running, running, admin.GetOperationReply(operation=DONE))
    begun, halfway, there = tallymq("operation", "wait", str(NUMBER)).err.splitlines()
    assert begun == "0 of 1 shards, 25 %, about 50.0 MiB of 200.0 MiB"
    assert re.fullmatch(r"0 of 1 shards, 50 %, about 100\.0 MiB of 200\.0 MiB, about \w+ left", halfway)
    assert there == "1 of 1 shards, 100 %, about 200.0 MiB of 200.0 MiB"


def test_the_remaining_time_is_estimated_from_the_rate() -> None:
    speed = Speed(began_s=0.0)
    looks = ((0.25, 100.0), (0.25, 110.0), (0.5, 120.0), (0.125, 130.0), (0.625, 180.0))
    # There is no estimate before any progress, or after a replica's transfer restarts.
    assert [speed.left_s(share, now_s) for share, now_s in looks] == [None, None, 40.0, None, 37.5]


def test_the_remaining_time_is_shown_until_completion() -> None:
    progress = OperationProgress(share=0.5, shards_done=1, shards=2, copied_bytes=100 << 20, total_bytes=200 << 20)
    line = "1 of 2 shards, 50 %, about 100.0 MiB of 200.0 MiB"
    running = operation(waits=False)
    assert line_of(running, progress, None) == line
    assert line_of(running, progress, 90.2) == f"{line}, about 1m30s left"
    assert line_of(running, progress, 0.2) == f"{line}, about 1s left"
    assert line_of(running, replace(progress, share=1.0), 0.2) == line.replace("50 %", "100 %")


def test_an_operation_that_was_not_done_is_a_failure(tallymq: Tallymq, server: Canned) -> None:
    failed = operation(admin.OPERATION_STAGE_FAILED, text="its token ended")
    server.will("GetOperation", admin.GetOperationReply(operation=failed))
    waited = tallymq("operation", "wait", str(NUMBER), "-o", "json")
    assert (waited.code, waited.data["stage"], waited.data["text"]) == (1, "failed", "its token ended")
    assert waited.error["message"] == f"Operation {NUMBER} did not complete: its token ended."


def test_what_blocks_an_operation_is_shown_while_waiting(tallymq: Tallymq, server: Canned) -> None:
    running = operation(waits=False, text="nobody leads shard 7: start the nodes that have copies")
    server.will("GetOperation", admin.GetOperationReply(operation=running), admin.GetOperationReply(operation=DONE))
    waited = tallymq("operation", "wait", str(NUMBER))
    assert waited.err.endswith("200.0 MiB; nobody leads shard 7: start the nodes that have copies\n")


def test_a_node_that_has_not_joined_is_waited_for(tallymq: Tallymq, server: Canned) -> None:
    server.will("GetOperation", admin.GetOperationReply(operation=operation()), admin.GetOperationReply(operation=DONE))
    waited = tallymq("operation", "wait", str(NUMBER))
    assert waited.code == 0
    assert waited.err == "node-4 has not joined yet; its token is valid until 2026-11-22T17:34:56.123Z.\n"


@pytest.mark.parametrize("call", CHANGES)
def test_a_dry_run_shows_the_plan_and_changes_nothing(tallymq: Tallymq, server: Canned, call: str) -> None:
    words = CHANGES[call]
    planned = tallymq(*words, "--dry-run")
    assert (planned.code, planned.err) == (0, "")
    assert planned.out.splitlines()[0].startswith("Nothing" if call == "CancelOperation" else "1. ")
    assert "steps" in tallymq(*words, "--dry-run", "-o", "json").data
    be_a_cluster(server)
    tallymq(*words, "--dry-run")
    assert [request.dry_run for request in server.asked[call]] == [True] * 3


@pytest.mark.parametrize("call", CHANGES)
def test_without_a_terminal_nothing_starts_unconfirmed(tallymq: Tallymq, server: Canned, call: str) -> None:
    asked = tallymq(*CHANGES[call])
    assert asked.code == 2
    assert "--yes" in asked.err
    assert all(request.dry_run for request in server.asked[call])


@pytest.mark.parametrize("call", CHANGES)
def test_a_terminal_user_sees_the_plan_and_may_decline(
    tallymq: Tallymq, server: Canned, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    monkeypatch.setattr("sys.stdin", Terminal("n\ny\n"))
    given_up = tallymq(*CHANGES[call])
    plan, asked, answered = given_up.err.partition("? [y/N]")
    assert (given_up.code, bool(asked)) == (1, True)
    assert plan.startswith(("1. ", "Nothing to do."))
    assert "It certainly did not happen." in answered
    assert [request.dry_run for request in server.asked[call]] == [True]
    be_a_cluster(server, plans=2)
    assert tallymq(*CHANGES[call]).code == 0
    checks = [True] if call.endswith("Node") else []
    assert [request.dry_run for request in server.asked[call]] == [True, True, *checks, False]


def test_a_removal_is_refused_if_its_plan_has_gained_a_warning(tallymq, server, monkeypatch):
    warned = admin.RemoveNodeReply(steps=STEPS)
    warned.steps[-1].text += " Warning: two nodes tolerate no loss."
    server.will("RemoveNode", admin.RemoveNodeReply(steps=STEPS), warned)
    monkeypatch.setattr("sys.stdin", Terminal("y\n"))
    refused = tallymq("node", "remove", "node-4")
    assert (refused.code, "what the plan showed has changed" in refused.err) == (1, True)
    assert all(request.dry_run for request in server.asked["RemoveNode"])


@pytest.mark.parametrize("name", ["WOULD_LOSE_QUORUM", "LAST_COPY", "OPERATION_IN_PROGRESS", "TOO_MANY_NODES"])
def test_a_rejected_plan_fails_before_the_confirmation_prompt(tallymq: Tallymq, server: Canned, name: str) -> None:
    server.will("RemoveNode", Refuse(name))
    refused = tallymq("node", "remove", "node-4", "-o", "json")
    assert (refused.code, refused.error["name"], refused.out) == (4, name, "")
    assert refused.error["hint"]
    assert [request.dry_run for request in server.asked["RemoveNode"]] == [True]


def test_no_node_is_added_without_a_certificate_signer(tallymq: Tallymq, server: Canned) -> None:
    be_a_cluster(server, admits=False)
    refused = tallymq("node", "add", "node-4", "--yes", "-o", "json")
    assert (refused.code, refused.error["name"]) == (4, "NO_AUTHORITY")
    assert not server.asked["AddNode"]


def test_the_join_command_lists_enough_nodes_to_survive_one_failure() -> None:
    leading = [admin.ShardReport(status=admin.ShardStatus(shard=0, leader="node-2"), leads=True)]
    answers = [
        Answer(f"node-{number}", f"asked-{number}:7070", report=admin.NodeReport(admits=number != 3), shards=shards)
        for number, shards in ((1, []), (2, leading), (3, []), (4, []))
    ]
    known = {"node-4": admin.NodeStatus(node="node-4", client_address="told-4:7070")}
    whole = Survey("tally", [*answers, Answer("node-5", "asked-5:7070", "no answer")], [], known)
    assert admitting(whole) == "asked-2:7070,asked-1:7070,told-4:7070"
    many = Survey("tally", [replace(answers[0], node=f"node-{number}") for number in range(9)], [], {})
    assert len(admitting(many).split(",")) == 5


def test_shard_transfer_moves_the_leadership(tallymq: Tallymq, server: Canned) -> None:
    assert tallymq("shard", "transfer", "2", "node-2", "--yes", "-o", "json").data == {
        "shard": 2, "leader": "node-2", "steps": STEP_ITEMS[1:],
    }  # fmt: skip
    server.will("TransferShard", admin.TransferShardReply(leader="node-2"))
    assert tallymq("shard", "transfer", "2", "node-2").out == "SHARD:  2\nLEADER: node-2\n"
    assert server.asked["TransferShard"][-1].dry_run


def test_operations_are_listed_and_shown(tallymq: Tallymq, server: Canned) -> None:
    server.will("ListOperations", admin.ListOperationsReply(operations=[operation()]))
    server.will("GetOperation", admin.GetOperationReply(operation=operation()))
    assert tallymq("operation", "list", "-o", "json").data == [ITEM]
    assert tallymq("operation", "show", str(NUMBER), "-o", "json").data == ITEM
    assert tallymq("operation", "list").out.splitlines()[1].split()[:4] == [str(NUMBER), "add", "node-4", "-"]


def test_cancelling_prints_the_current_state(tallymq: Tallymq) -> None:
    cancelled = tallymq("operation", "cancel", str(NUMBER), "--yes", "-o", "json")
    assert (cancelled.code, cancelled.data["operation"]["stage"], cancelled.data["steps"]) == (0, "cancelled", [])


def test_the_death_of_the_node_it_talked_to_is_survived(bare_cli: Tallymq, server: Canned, other: Canned) -> None:
    """The first node names the second and goes silent. The second reports the outcome."""
    status = admin.NodeStatus(node="node-2", client_address=other.address, connected=True)
    report = admin.NodeReport(version="1")
    first = admin.NodeStatus(node="node-1", client_address=server.address, connected=True)
    server.will("ListNodes", admin.ListNodesReply(cluster="tally", node="node-1", nodes=[first, status]))
    server.will(
        "GetOperation", admin.GetOperationReply(operation=operation(waits=False)), Refuse("SHUTTING_DOWN"),
    )  # fmt: skip
    be_a_cluster(other)
    other.will("GetNode", admin.GetNodeReply(cluster="tally", node=status, report=report))
    other.will("ListNodes", admin.ListNodesReply(cluster="tally", node="node-2", nodes=[first, status]))
    waited = bare_cli("--server", server.address, "operation", "wait", str(NUMBER), "-o", "json")
    assert (waited.code, waited.data["stage"]) == (0, "done")
    assert len(other.asked["GetOperation"]) == 1


@pytest.mark.long
def test_ctrl_c_leaves_it_running_and_says_how_to_come_back(server: Canned) -> None:
    server.will("GetOperation", admin.GetOperationReply(operation=operation()))
    running = subprocess.Popen(
        (*PROGRAM, "--server", server.address, "operation", "wait", str(NUMBER)), stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=os.environ,
    )  # fmt: skip
    assert running.stderr is not None
    first = running.stderr.readline()
    assert first.startswith("node-4 has not joined yet")
    running.send_signal(signal.SIGINT)
    out, err = running.communicate(timeout=DEADLINE_S)
    assert (running.returncode, out) == (130, "")
    assert err.splitlines() == [
        f"Operation {NUMBER} continues in the background; `tallymq operation wait {NUMBER}` follows it again.",
        "Interrupted.",
    ]
