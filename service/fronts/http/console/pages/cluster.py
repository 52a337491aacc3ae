"""The cluster: nodes, gateways, the map of shards and replicas, and operations; and changing them."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from tallymq._base.formats import duration_text
from tallymq._shared.cluster.health import HUNG_SYNC_MS, SLOW_SYNC_MS, UNUSABLE_SYNC_MS
from tallymq._shared.cluster.joining import data_option, join_command
from tallymq._shared.cluster.node_states import slow_nodes
from tallymq._shared.cluster.progress import UNENDED, line_of, progress_of
from tallymq._shared.cluster.steps import gist_of, split_warnings
from tallymq._shared.cluster.survey import Answer, Survey
from tallymq._shared.cluster.upgrade import held_features
from tallymq._shared.impacts import Impact
from tallymq.exceptions import TallyError
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import parsing
from tallymq.service.core.errors import Error, Refused
from tallymq.service.fronts.http.console.formats import age_text
from tallymq.service.fronts.http.console.survey import ANSWER_S_MAX, survey
from tallymq.service.fronts.http.console.visit import ROWS, Action, Done, Field, Page, Prompt, View, Visit, url

OPERATIONS_SHOWN = 10
BEHIND_ENTRIES = 1_000
"""A follower of a busy shard is always a little behind. The map marks it from this distance on."""
CLUSTER = url("cluster")


class Replica(NamedTuple):
    """A cell of the map."""

    label: str
    tone: str = ""


class ShardRow(NamedTuple):
    """A shard, and its replica on each node. `report` is its leader's, if it has one."""

    number: int
    report: pb.ShardReport | None
    replicas: list[Replica | None]


class NodeState(NamedTuple):
    """What is most wrong with a node, if anything, and a sentence about it."""

    label: str
    tone: str
    note: str = ""


def node_states(found: Survey) -> dict[str, NodeState]:
    """Return the state of each node, by the thresholds of the health checks."""
    slow = {answer.node for answer in slow_nodes(found)}
    return {answer.node: _node_state(answer, found, is_slow=answer.node in slow) for answer in found.answers}


def _node_state(answer: Answer, found: Survey, *, is_slow: bool) -> NodeState:
    report, disk = answer.report, answer.report.disk
    if answer.silent:
        return NodeState("down", "bad", "Start it, or replace it if it is lost.")
    if report.refusal:
        return NodeState("rejects writes", "bad", report.refusal)
    if disk.pending_sync_ms >= HUNG_SYNC_MS:
        return NodeState("disk hangs", "bad", f"A sync has been running for {age_text(disk.pending_sync_ms)}.")
    if disk.sync_ms >= SLOW_SYNC_MS:
        tone = "bad" if disk.sync_ms >= UNUSABLE_SYNC_MS else "warn"
        return NodeState("slow disk", tone, f"A sync takes {duration_text(disk.sync_ms)}.")
    if answer.node in found.stalled_ms:
        return NodeState("stalled", "bad", "Some of its replicas make no progress.")
    if report.overload_stage:
        return NodeState("overloaded", "warn")
    if is_slow:
        return NodeState("slow", "warn", f"Calls wait {duration_text(report.load.loop_lag_ms)} for its event loop.")
    return NodeState("up", "good")


def _shard_row(found: Survey, number: int) -> ShardRow:
    leader = found.leader(number)
    known = leader or next(iter(found.replicas(number)), None)
    members = [*known[1].voters, *known[1].learners] if known else []
    report = leader[1] if leader else None
    replicas = [_replica(each, number, report, found) if each.node in members else None for each in found.answers]
    return ShardRow(number, report, replicas)


def _replica(answer: Answer, number: int, leader: pb.ShardReport | None, found: Survey) -> Replica:
    own = answer.shard(number)
    if answer.silent:
        return Replica("down", "bad")
    if answer.report.disk.pending_sync_ms >= HUNG_SYNC_MS:
        return Replica("disk hangs", "bad")
    if own is not None and own is leader:
        return Replica("leader", "info")
    if leader is None:
        return Replica("no leader", "warn")
    peer = next((each for each in leader.peers if each.node == answer.node), None)
    if peer is not None and not peer.connected:
        return Replica("cut off", "bad")
    if own is not None and own.status.health != "ok":
        return Replica(own.status.health, "warn")
    if peer is not None and (peer.waits_for_snapshot or peer.behind_entries >= BEHIND_ENTRIES):
        return Replica("copying" if peer.waits_for_snapshot else f"{peer.behind_entries:,} behind", "warn")
    if number in found.stalled_ms.get(answer.node, ()):
        return Replica("stalled", "bad")
    return Replica("learner" if answer.node in leader.learners else "follower")


async def _operations(visit: Visit) -> list[pb.Operation] | None:
    """Return None if shard 0 has no leader: that is when the rest of the page matters most."""
    request = pb.ListOperationsRequest(before=visit.number("before", most=2**63 - 1), limit=OPERATIONS_SHOWN + 1)
    with suppress(Refused, TimeoutError):
        async with asyncio.timeout(ANSWER_S_MAX):
            return list((await visit.admin.list_operations(request, visit.principal)).operations)
    return None


async def _show(visit: Visit) -> View:
    found, operations = await asyncio.gather(survey(visit), _operations(visit))
    first = visit.number("first")
    running = {each.operation: (each, progress_of(each, found)) for each in operations or () if each.stage in UNENDED}
    shown = {
        "survey": found,
        "states": node_states(found),
        "held_features": held_features(found),
        "gateways": {each.gateway: each for answer in found.responding for each in answer.report.gateways},
        "shards": [_shard_row(found, number) for number in range(first, min(first + ROWS, found.shard_count))],
        "first": first,
        "end": first + ROWS,
        "operations": operations and operations[:OPERATIONS_SHOWN],
        "older": operations[-2].operation if operations and len(operations) > OPERATIONS_SHOWN else 0,
        "progress": {number: (pair[1].share, line_of(*pair, None)) for number, pair in running.items()},
    }
    return View("cluster.html", shown)


def _with_steps(prompt: Prompt, steps: Sequence[pb.PlanStep]) -> Prompt:
    """Return a form with the server's steps before its own plan, and with their warnings apart."""
    parts = [split_warnings(each.text) for each in steps]
    return replace(
        prompt,
        plan=[*(text for text, _ in parts), *prompt.plan],
        warnings=[each for _, warnings in parts for each in warnings],
        impact=Impact(gist_of((each.text, each.kind == pb.PLAN_STEP_KIND_HAND_OVER) for each in steps)),
    )


async def _admit(visit: Visit, *, dry_run: bool) -> tuple[pb.AddNodeReply | pb.ReplaceNodeReply, str]:
    """Add a node, or replace the one in `old`. Return the reply, and the command with which the new one joins."""
    try:
        nodes = await survey(visit)
        command = join_command(nodes) + data_option(nodes)
    except TallyError as failure:
        raise Refused(Error.NO_AUTHORITY, message=failure.message) from None
    name, zone = visit.text("name"), visit.text("zone")
    lifetime_ms = visit.parsed("token_lifetime", parsing.duration, 0)
    if old := visit.text("old"):
        replacing = pb.ReplaceNodeRequest(node=old, by=name, zone=zone, token_lifetime_ms=lifetime_ms, dry_run=dry_run)
        return await visit.admin.replace_node(replacing, visit.principal), command
    adding = pb.AddNodeRequest(node=name, zone=zone, token_lifetime_ms=lifetime_ms, dry_run=dry_run)
    return await visit.admin.add_node(adding, visit.principal), command


async def _ask_admit(visit: Visit) -> Prompt:
    old = visit.text("old")
    title = f"Replace {old}" if old else "Add a node"
    if not visit.text("preview"):
        same = f"Write {old} again if it lost its disk." if old else ""
        fields = (
            Field("name", "Name of the new node", help=same, required=True),
            Field("zone", "Zone", help="Its failure domain, if you use zones."),
            Field("token_lifetime", "Lifetime of the join token", "1h"),
        )
        return Prompt(title, "Show the plan", CLUSTER, fields=fields, hidden=visit.kept("old"), is_preview=True)
    reply, _ = await _admit(visit, dry_run=True)
    plan = ["The token is shown once. Other changes of nodes wait until this one ends, or you undo it."]
    if lifetime_ms := visit.parsed("token_lifetime", parsing.duration, 0):
        plan.append(f"The token expires after {duration_text(lifetime_ms)}.")
    hidden = visit.kept("old", "name", "zone", "token_lifetime", "preview")
    prompt = Prompt(title, "Create the join token", CLUSTER, plan, hidden=hidden, is_destructive=bool(old))
    return _with_steps(prompt, reply.steps)


async def _run_admit(visit: Visit) -> View:
    reply, command = await _admit(visit, dry_run=False)
    return View("join.html", {"reply": reply, "command": command, "name": visit.text("name")})


async def _ask_remove(visit: Visit) -> Prompt:
    name = visit.text("name")
    reply = await visit.admin.remove_node(pb.RemoveNodeRequest(node=name, dry_run=True), visit.principal)
    plan = ["Once the operation is done, it cannot be undone: the machine can only join as a new node."]
    prompt = Prompt(f"Remove {name}", "Remove node", CLUSTER, plan, hidden={"name": name}, is_destructive=True)
    return _with_steps(prompt, reply.steps)


async def _remove(visit: Visit) -> Done:
    reply = await visit.admin.remove_node(pb.RemoveNodeRequest(node=visit.text("name")), visit.principal)
    return Done(CLUSTER, f"Operation {reply.operation.operation} has begun. Stop {visit.text('name')} once it is done.")


async def _ask_transfer(visit: Visit) -> Prompt | Done:
    number = visit.number("shard")
    shard = (await visit.admin.get_shard(pb.GetShardRequest(shard=number), visit.principal)).shard
    up = {each.node for each in (await survey(visit)).responding}
    others = {name: name for name in shard.voters if name in up and name != shard.status.leader}
    if not others:
        return Done(CLUSTER, f"Nothing was changed: no other voter of shard {number} is up.", "warn")
    plan = [
        f"{shard.status.leader or 'The leader'} hands the shard to the node that you choose. Writes wait for a moment.",
        "Leader balancing, if it is on, may move it again.",
    ]
    fields = [Field("node", "New leader", choices=others, required=True)]
    return Prompt(f"Move the leader of shard {number}", "Move leader", CLUSTER, plan, fields, {"shard": number})


async def _transfer(visit: Visit) -> Done:
    request = pb.TransferShardRequest(shard=visit.number("shard"), node=visit.text("node"))
    reply = await visit.admin.transfer_shard(request, visit.principal)
    return Done(CLUSTER, f"{reply.leader} leads shard {request.shard}.")


async def _ask_cancel(visit: Visit) -> Prompt:
    number = visit.number("operation", most=2**63 - 1)
    request = pb.CancelOperationRequest(operation=number, dry_run=True)
    steps = (await visit.admin.cancel_operation(request, visit.principal)).steps
    plan = [] if steps else ["The operation ends, and no replica changes."]
    hidden = {"operation": number}
    prompt = Prompt(f"Undo operation {number}", "Undo operation", CLUSTER, plan, hidden=hidden, is_destructive=True)
    return _with_steps(prompt, steps)


async def _cancel(visit: Visit) -> Done:
    request = pb.CancelOperationRequest(operation=visit.number("operation", most=2**63 - 1))
    await visit.admin.cancel_operation(request, visit.principal)
    return Done(CLUSTER, f"Operation {request.operation} is being undone.")


ROUTES: tuple[Page | Action, ...] = (
    Page("cluster", "cluster", _show),
    Action("node/add", "cluster", _ask_admit, _run_admit),
    Action("node/remove", "cluster", _ask_remove, _remove),
    Action("shard/transfer", "cluster", _ask_transfer, _transfer),
    Action("operation/cancel", "cluster", _ask_cancel, _cancel),
)
