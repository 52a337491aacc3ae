"""Pure functions that predict the steps of a membership operation and check that every shard keeps a quorum.

A plan only informs the operator. Each shard's leader computes its own next step (`raftlog/node/placement.py`) and
arrives at the same result.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from tallymq.proto.zones import ignored_zones, missing_zones, stopped_shards
from tallymq.raftlog.membership import VOTERS_MAX
from tallymq.raftlog.node.placement import DesiredMembers, NodePlace
from tallymq.service.core.errors import SHARDS_NAMED_MAX, Error, Refused

SIGNERS_MIN = 2
"""With fewer, the loss of one node can leave no node that could admit its replacement."""

ConfiguredZones = Mapping[str, Mapping[str, str]]
"""For each node, the zones that its settings give the members."""


class StepKind(Enum):
    """What a step does to its node."""

    JOIN = auto()
    ADD_LEARNER = auto()
    PROMOTE = auto()
    TRANSFER_LEADERSHIP = auto()
    REMOVE_REPLICA = auto()


@dataclass
class Step:
    """One step of a plan. `text` describes it to the operator."""

    kind: StepKind
    node: str
    shards: list[int]
    text: str


class Replicas(NamedTuple):
    """The nodes that have replicas of a shard."""

    shard: int
    leader: str
    voters: frozenset[str]
    learners: frozenset[str]

    @property
    def nodes(self) -> frozenset[str]:
        """Voters and learners."""
        return self.voters | self.learners


def to_reach(
    shards: Sequence[Replicas], desired: Mapping[int, DesiredMembers], *, joining: str = "", emptied: str = ""
) -> list[Step]:
    """Return the steps that bring each shard to its desired members.

    If shards are on a subset of the nodes, adding or removing one node may move replicas between the others. A
    demoted voter keeps its replica, so it has a step only if it must transfer leadership. `joining` is a node that must
    join first. `emptied` is a node that lost its disk: its old replicas are removed before it joins.
    """
    steps = [*_transfer_away(emptied, shards), *_remove(emptied, shards)] if emptied else []
    shards = [each._replace(voters=each.voters - {emptied}, learners=each.learners - {emptied}) for each in shards]
    if joining:
        steps.append(Step(StepKind.JOIN, joining, [], f"{joining} joins when it is started with the token."))
    nodes = sorted({node for each in shards for node in each.nodes | desired[each.shard].nodes})
    for node in nodes:
        steps += _add_learner(node, [each for each in shards if node in desired[each.shard].learners])
        steps += _add_voter(node, [each for each in shards if node in desired[each.shard].voters])
    for node in nodes:
        steps += _transfer_away(node, [each for each in shards if node not in desired[each.shard].voters])
        steps += _remove(node, [each for each in shards if node not in desired[each.shard].nodes])
    return steps


def to_transfer(node: str, shard: Replicas) -> list[Step]:
    """Return the step that makes `node` the leader of a shard; none if it already is."""
    text = f"Leadership of shard {shard.shard} is transferred from {shard.leader} to {node}."
    return _step(StepKind.TRANSFER_LEADERSHIP, node, [] if shard.leader == node else [shard.shard], text)


def to_drain(node: str, shards: Sequence[Replicas], reachable: frozenset[str], drained: Collection[str]) -> list[Step]:
    """Return the steps of draining one more node. Raises Refused WOULD_LOSE_QUORUM unless the others suffice."""
    available = reachable - {node, *drained}
    for each in shards:
        if node in each.voters and 2 * len(each.voters & available) <= len(each.voters):
            detail = f"shard {each.shard} needs a majority of {_named(each.voters)}"
            detail += f"; drained or down would be {_named(each.voters - available)}"
            hint = _undrain_hint(each.voters.intersection(drained) - {node})
            raise Refused(Error.WOULD_LOSE_QUORUM, detail, hint=hint)
    return _transfer_away(node, shards)


def _undrain_hint(drained: frozenset[str]) -> str:
    """Return the hint for nodes that were left drained. Without any, return "", which keeps the error's usual hint."""
    if not drained:
        return ""
    return f"{min(drained)} is still drained. Once it is up again, run `tallymq node undrain {min(drained)}` first."


def redundancy_warning(voters: frozenset[str]) -> str:
    """Return a warning if these voters of the metadata shard tolerate no loss, or else ""."""
    if len(voters) > 2:
        return ""
    subject = "two nodes tolerate" if len(voters) == 2 else "one node tolerates"
    return (
        f"Warning: {subject} no loss, so the cluster will stop whenever {' or '.join(sorted(voters))} is down. "
        "To avoid that, add a node first, or use `tallymq node replace`."
    )


def signer_warning(voters: frozenset[str], signers: Sequence[str], joining: str) -> str:
    """Return a warning if too few of these voters of the metadata shard can sign certificates, or else ""."""
    if len(signers) >= min(SIGNERS_MIN, len(voters)):
        return ""
    unless = f"unless {joining} gets the CA's key (--host with --ca-key), " if joining in voters else ""
    who = f"only {signers[0]}" if signers else "no reachable voter of shard 0"
    warning = f"Warning: {unless}{who} can sign certificates after that, and no node can join without a signer."
    if candidates := sorted(voters - {*signers, joining}):
        warning += f" To make {' or '.join(candidates)} a signer, set `peer_ca_key` there and send the node SIGHUP."
    return warning


def zone_warnings(
    places: Sequence[NodePlace], desired: Mapping[int, DesiredMembers], configured: ConfiguredZones, joining: str = ""
) -> list[str]:
    """Return warnings about the zones after a change: missing ones, those that shards depend on, and ignored ones."""
    zones = {place.name: place.zone for place in places}
    warnings = []
    for each in missing_zones(zones):
        action = each.action
        if each.subject == joining:
            action = f"Give it one with --zone, or afterwards with `tallymq node set-zone {joining}=ZONE`."
        warnings.append(f"Warning: {each.message} {action}")
    voters = {number: each.voters for number, each in desired.items()}
    names = sorted(set(zones.values()) - {""})
    # Nobody expects a cluster to survive its only zone.
    for name in names if len(names) > 1 else ():
        nodes = [node for node, zone in zones.items() if zone == name]
        if len(nodes) > 1 and (stopped := stopped_shards(voters, nodes)):
            warnings.append(
                f"Warning: The loss of zone {name} would stop {_shards(stopped)}. Add nodes in other zones."
            )
    return warnings + [f"Warning: {each.message} {each.action}" for each in ignored_zones(zones, configured)]


def check_removal(node: str, shards: Sequence[Replicas], reachable: Collection[str]) -> None:
    """Raise Refused LAST_COPY or WOULD_LOSE_QUORUM if a shard needs the node."""
    for each in shards:
        if node in each.voters:
            _check_voters(each.shard, each.voters - {node}, frozenset(reachable))


def check_replacement(node: str, by: str, shards: Sequence[Replicas], reachable: Collection[str]) -> None:
    """Raise Refused LAST_COPY or WOULD_LOSE_QUORUM if a shard would lose its data or quorum during the replacement."""
    for each in shards:
        if node not in each.voters:
            continue
        is_removed_first = by == node or len(each.voters) >= VOTERS_MAX
        if is_removed_first:
            _check_voters(each.shard, each.voters - {node}, frozenset(reachable))
        else:
            _check_voters(each.shard, each.voters | {by}, frozenset(reachable) | {by}, newcomer=by)


def _check_voters(shard: int, voters: frozenset[str], reachable: frozenset[str], newcomer: str = "") -> None:
    available = voters & reachable
    if not available - {newcomer}:
        raise Refused(Error.LAST_COPY, f"shard {shard} would be left with {_named(voters)}")
    if len(available) * 2 <= len(voters):
        detail = f"shard {shard} needs a majority of {_named(voters)}, but {_named(voters - available)}"
        raise Refused(Error.WOULD_LOSE_QUORUM, f"{detail} cannot be reached")


def _add_learner(node: str, shards: Sequence[Replicas]) -> list[Step]:
    new = [each.shard for each in shards if node not in each.nodes]
    return _step(StepKind.ADD_LEARNER, node, new, f"{node} gets a non-voting replica of {_shards(new)}.")


def _add_voter(node: str, shards: Sequence[Replicas]) -> list[Step]:
    new = [each.shard for each in shards if node not in each.nodes]
    promoted = [each.shard for each in shards if node not in each.voters]
    adding = f"{node} gets a replica of {_shards(new)}; it does not vote until it has caught up."
    promoting = f"{node} becomes a voter of {_shards(promoted)} once it has caught up."
    return _step(StepKind.ADD_LEARNER, node, new, adding) + _step(StepKind.PROMOTE, node, promoted, promoting)


def _transfer_away(node: str, shards: Sequence[Replicas]) -> list[Step]:
    led = [each.shard for each in shards if each.leader == node and each.voters > {node}]
    return _step(StepKind.TRANSFER_LEADERSHIP, node, led, f"{node} transfers its leadership of {_shards(led)}.")


def _remove(node: str, shards: Sequence[Replicas]) -> list[Step]:
    held = [each.shard for each in shards if node in each.nodes]
    text = f"The replica of {_shards(held)} on {node} is removed from the cluster and no longer updated."
    return _step(StepKind.REMOVE_REPLICA, node, held, text)


def _step(kind: StepKind, node: str, shards: list[int], text: str) -> list[Step]:
    return [Step(kind, node, shards, text)] if shards else []


def _shards(numbers: Sequence[int]) -> str:
    if len(numbers) > SHARDS_NAMED_MAX:
        return f"{len(numbers)} shards"
    word = "shard" if len(numbers) == 1 else "shards"
    return f"{word} {', '.join(map(str, numbers))}"


def _named(nodes: frozenset[str]) -> str:
    return ", ".join(sorted(nodes)) or "no node"
