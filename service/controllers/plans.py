"""What an operation will do to the shards, step by step, and whether a shard would be lost on the way. Pure.

A plan is for people: each shard's leader finds its own next step (`raftlog/node/placement.py`), and comes to these.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from tallymq.proto import admin_pb2
from tallymq.raftlog.membership import VOTERS_MAX
from tallymq.raftlog.node.placement import Wished
from tallymq.service.core.errors import SHARDS_NAMED_MAX, Refused

Step = admin_pb2.PlanStep


class Copies(NamedTuple):
    """A shard and which nodes hold copies of it, by name."""

    shard: int
    leader: str
    voters: frozenset[str]
    learners: frozenset[str]

    @property
    def nodes(self) -> frozenset[str]:
        """All that hold a copy."""
        return self.voters | self.learners


def to_reach(
    shards: Sequence[Copies], wished: Mapping[int, Wished], *, joining: str = "", emptied: str = ""
) -> list[Step]:
    """Return the steps by which copies come to the nodes that are wished for each shard, and go from the others.

    Where shards are on some of the nodes, others feel it that one comes or goes: each is to have its share. Who only
    loses its vote keeps its copy: it has a step where it leads, for it hands over. `joining`: who has to join first.
    `emptied`: who lost its disk; before it joins, its old copies go.
    """
    steps = [*_hand_over(emptied, shards), *_take_away(emptied, shards)] if emptied else []
    shards = [_without(emptied, copies) for copies in shards]
    if joining:
        steps.append(_join(joining))
    nodes = sorted({node for copies in shards for node in copies.nodes | wished[copies.shard].nodes})
    for node in nodes:
        steps += _listen(node, [copies for copies in shards if node in wished[copies.shard].learners])
        steps += _fill(node, [copies for copies in shards if node in wished[copies.shard].voters])
    for node in nodes:
        steps += _hand_over(node, [copies for copies in shards if node not in wished[copies.shard].voters])
        steps += _take_away(node, [copies for copies in shards if node not in wished[copies.shard].nodes])
    return steps


def to_transfer(node: str, shard: Copies) -> list[Step]:
    """Return the step by which a shard is handed over; nothing if that node leads it."""
    if shard.leader == node:
        return []
    text = f"Shard {shard.shard} is handed over from {shard.leader} to {node}."
    return [Step(kind=admin_pb2.PLAN_STEP_KIND_HAND_OVER, node=node, shards=[shard.shard], text=text)]


def check_removal(node: str, shards: Sequence[Copies], reachable: Collection[str]) -> None:
    """Refuse to take a node out where too little would remain. Raises Refused LAST_COPY, WOULD_LOSE_QUORUM."""
    for copies in shards:
        if node in copies.voters:
            _check_voters(copies.shard, copies.voters - {node}, frozenset(reachable))


def check_replacement(node: str, by: str, shards: Sequence[Copies], reachable: Collection[str]) -> None:
    """Refuse to replace a node where too little would remain on the way. Raises Refused as `check_removal`."""
    for copies in shards:
        if node not in copies.voters:
            continue
        goes_first = by == node or len(copies.voters) >= VOTERS_MAX
        if goes_first:
            _check_voters(copies.shard, copies.voters - {node}, frozenset(reachable))
        else:
            _check_voters(copies.shard, copies.voters | {by}, frozenset(reachable) | {by}, newcomer=by)


def _check_voters(shard: int, voters: frozenset[str], reachable: frozenset[str], newcomer: str = "") -> None:
    heard = voters & reachable
    if not heard - {newcomer}:
        raise Refused("LAST_COPY", f"shard {shard} would be left with {_named(voters)}")
    if len(heard) * 2 <= len(voters):
        silent = _named(voters - heard)
        raise Refused(
            "WOULD_LOSE_QUORUM", f"of {_named(voters)}, which shard {shard} needs, {silent} cannot be reached"
        )


def _without(node: str, copies: Copies) -> Copies:
    return copies._replace(voters=copies.voters - {node}, learners=copies.learners - {node})


def _join(node: str) -> Step:
    text = f"{node} joins, once its machine was given the token."
    return Step(kind=admin_pb2.PLAN_STEP_KIND_JOIN, node=node, text=text)


def _listen(node: str, shards: Sequence[Copies]) -> list[Step]:
    without = [copies.shard for copies in shards if node not in copies.nodes]
    text = f"{node} gets a copy of {_shards(without)}, without a vote."
    return [Step(kind=admin_pb2.PLAN_STEP_KIND_COPY, node=node, shards=without, text=text)] if without else []


def _fill(node: str, shards: Sequence[Copies]) -> list[Step]:
    without = [copies.shard for copies in shards if node not in copies.nodes]
    uncounted = [copies.shard for copies in shards if node not in copies.voters]
    steps = []
    if without:
        text = f"{node} gets a copy of {_shards(without)}; it does not count before it has caught up."
        steps.append(Step(kind=admin_pb2.PLAN_STEP_KIND_COPY, node=node, shards=without, text=text))
    if uncounted:
        text = f"{node}'s copy of {_shards(uncounted)} counts for a majority once it has caught up."
        steps.append(Step(kind=admin_pb2.PLAN_STEP_KIND_COUNT, node=node, shards=uncounted, text=text))
    return steps


def _hand_over(node: str, shards: Sequence[Copies]) -> list[Step]:
    led = [copies.shard for copies in shards if copies.leader == node and copies.voters > {node}]
    text = f"{node} hands over {_shards(led)}, which it leads."
    return [Step(kind=admin_pb2.PLAN_STEP_KIND_HAND_OVER, node=node, shards=led, text=text)] if led else []


def _take_away(node: str, shards: Sequence[Copies]) -> list[Step]:
    held = [copies.shard for copies in shards if node in copies.nodes]
    text = f"The cluster gives up the copy of {_shards(held)} on {node}, and does not bring it up to date any more."
    return [Step(kind=admin_pb2.PLAN_STEP_KIND_TAKE_AWAY, node=node, shards=held, text=text)] if held else []


def _shards(numbers: Sequence[int]) -> str:
    if len(numbers) > SHARDS_NAMED_MAX:
        return f"{len(numbers)} shards"
    word = "shard" if len(numbers) == 1 else "shards"
    return f"{word} {', '.join(map(str, numbers))}"


def _named(nodes: frozenset[str]) -> str:
    return ", ".join(sorted(nodes)) or "no node"
