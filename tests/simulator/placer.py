"""Replica placement for clusters in which each shard lives on only some of the nodes.

A shard's leader computes the next membership change with the service's real functions, from its own knowledge.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from tallymq.raftlog.errors import NotLeader
from tallymq.raftlog.membership import VOTERS_MAX, Change, Configuration, Demote, Promote, Remove, node_of
from tallymq.raftlog.node.placement import (
    REPLICATION_FACTOR_MIN,
    DesiredMembers,
    NodePlace,
    desired_members,
    is_as_desired,
    next_change,
)
from tallymq.raftlog.node.rebalancing import rebalance
from tallymq.raftlog.settings import Member
from tests.simulator.calls import Answered, Ask
from tests.simulator.reconciler import NOTHING_YET, Reconciler, change
from tests.simulator.watch import Violation

if TYPE_CHECKING:
    from tests.simulator.node import Node


class Placer(Reconciler):
    """Moves each shard to its desired placement. `wanted` holds the machines of the cluster."""

    _placed: frozenset[str] = frozenset()
    _voters: Sequence[frozenset[str]] = ()

    def _is_done(self, shard: int, found: Configuration) -> bool:
        return is_as_desired(found, self._wished(shard))

    def _work(self, shard: int, now: Configuration) -> Ask | None:
        return None if is_as_desired(now, self._present(shard)) else self._place

    def _wished(self, shard: int) -> DesiredMembers:
        shape, places = self.world.shape, [NodePlace(name) for name in sorted(self.wanted)]
        if not (shape.rebalances and shard):
            return desired_members(places, shard, shape.copies)
        if self._placed != self.wanted:
            before = self._voters or [self.world.bootstrap_members_of(each).voters for each in range(1, shape.shards)]
            self._placed, self._voters = self.wanted, rebalance(before, places, shape.copies)
        return DesiredMembers(self._voters[shard - 1])

    def _present(self, shard: int) -> DesiredMembers:
        """Return the desired members that are available. A node that lost its disk is left out until it returns."""
        lost = {name for name in self.wanted if self.world.nodes[name].is_lost}
        voters, learners = self._wished(shard)
        return DesiredMembers(voters - lost, learners - lost)

    def _place(self, node: Node, shard: int, answered: Answered) -> None:
        """Make a shard's leader take the next step. Answer with a Refusal, or with None once the step is done."""
        handle, member = node.handles[shard], node.members[shard]
        if not handle.is_leader:
            answered(None, NotLeader(handle.leader))
            return
        wanted = self._next_change(node, shard) if handle.is_configuration_applied else None
        if wanted is None or not self._may(shard, handle.configuration, wanted):
            answered(NOTHING_YET, None)
        elif isinstance(wanted, Remove | Demote) and wanted.member == member.member:
            # Transfer leadership; the next leader removes or demotes this member.
            member.transfer(member.best_successor, lambda refusal: answered(refusal, None))
        else:
            self._check_kept(shard, handle.configuration, wanted)
            self.world.note("place", node.name, shard, wanted)
            change(wanted, node, shard, answered)

    def _next_change(self, node: Node, shard: int) -> Change | None:
        handle = node.handles[shard]
        joined = {name: Member(name, "", 0) for name in self.wanted if not self.world.nodes[name].is_lost}
        heard = self.world.network.connected(node.name)
        full = {node_of(copy.member) for copy in node.members[shard].peer_progress() if copy.lacks_space}
        wished, awaited = self._present(shard), self._wished(shard).voters
        return next_change(handle.configuration, joined, wished, node.name, handle.has_caught_up, heard, awaited, full)

    def _check_kept(self, shard: int, now: Configuration, wanted: Change) -> None:
        """Raise Violation if a remaining node's voting or returning replica is dropped before its replacement votes.

        This is allowed if the shard already has the maximum number of voters.
        """
        leaving = now.place(wanted.member) if isinstance(wanted, Remove | Demote) else None
        if leaving is None or leaving.node not in self.wanted or self.world.nodes[leaving.node].is_lost:
            return
        others = [place for place in now.voters if place != leaving]
        has_capacity = len(now.voters) < VOTERS_MAX
        least = max(len(self._present(shard).voters), min(len(self._wished(shard).voters), REPLICATION_FACTOR_MIN))
        if has_capacity and (leaving in now.voters or leaving.returning) and len(others) < least:
            raise Violation(f"placing: {wanted} in shard {shard}, where only {len(others)} others count")

    def _may(self, shard: int, now: Configuration, wanted: Change) -> bool:
        """Return whether a healthy majority remains after the change, counting damage that is not yet detected."""
        roster = self.world.roster
        if isinstance(wanted, Remove | Demote):
            leaving = now.place(wanted.member)
            return leaving is None or leaving in now.learners or roster.may_leave(shard, now, leaving)
        if isinstance(wanted, Promote):
            coming = now.place(wanted.member)
            return coming is None or roster.may_count(shard, now, coming)
        return True
