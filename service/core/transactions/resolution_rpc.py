"""Errands: what the leader of one shard has the leader of another do, on whichever node that is.

About transactions over several half batches alone: participants are to be decided, or coordinators are asked. Both may
be said twice. An errand that gets lost is sent again by whoever keeps, in its shard's state, what is still to be done.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

import structlog

from tallymq.proto import relay_pb2
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.transactions.resolution_codec import (
    Errand,
    answers_it,
    errand_message,
    errand_of,
    is_refused,
    makes_sense,
    outcomes_of,
    parts_said,
)
from tallymq.service.observability.metrics import Metrics
from tallymq.service.peers.rpc import Asking
from tallymq.txn.model.commands import Resolution, Resolve, rules_version
from tallymq.txn.model.outcomes import Answers, Refusal, Resolved
from tallymq.txn.queries.apply_cost import resolutions_in_portions

PARTS_MAX = 256
"""Of one errand: some 20 kB, and one entry that keeps the other shard a few milliseconds from what else it does."""
ASKED_MAX = 64
"""Errands under way to one node. Many, for each costs an entry there, and those of one moment are stored together."""

log = structlog.get_logger("tallymq.service.core.transactions.resolution_rpc")


class Errands:
    """Of one node."""

    def __init__(self, cluster: Cluster, random: Random, metrics: Metrics) -> None:
        self._cluster = cluster
        self._metrics = metrics
        self._asking = Asking[relay_pb2.Report](
            random, lambda error: log.error("errand failed", exc_info=error), ASKED_MAX
        )

    def close(self) -> None:
        """Do nothing more."""
        self._asking.close()

    def peer_disconnected(self, node: str) -> None:
        """What it was told may not have been done."""
        self._asking.gone(node)

    async def run(self, number: int, errand: Errand) -> list[int] | None:
        """Return an outcome for each part of an errand to the leader of a shard; None if it may not have been done."""
        shard = self._cluster.shards.get(number)
        if shard is None:
            return None
        if shard.is_leader:
            return await self._do(shard, errand)
        leader = shard.leader
        if not leader or leader == self._cluster.node:
            return None

        def say(asked: int) -> bool:
            if shard.leader != leader:
                # It was another's while this waited for its turn: whoever leads now is told when it is sent again.
                return False
            said = relay_pb2.Relay(errand=errand_message(asked, number, errand))
            return self._cluster.host.tell(leader, said.SerializeToString())

        report = await self._asking.ask(leader, say, number)
        if report is None:
            return None
        outcomes = list(report.outcomes)
        # What makes no sense is nothing that was done: it is sent again.
        return outcomes if answers_it(errand, outcomes) else None

    async def _do(self, shard: Shard, errand: Errand) -> list[int] | None:
        """Have a shard do it, if it is led here; None if it may not have been done."""
        if not shard.is_leader or not self._cluster.members_know(shard, rules_version([errand])):
            return None
        try:
            if isinstance(errand, Resolve):
                return outcomes_of(await self.resolve(shard, errand.resolutions))
            result = await self._cluster.require(shard, errand)
        except Refused as refused:
            log.info("errand waits", shard=shard.number, refusal=refused.name)
            return None
        return outcomes_of(result) if isinstance(result, Answers) else None

    async def resolve(self, shard: Shard, resolutions: Sequence[Resolution]) -> Resolved:
        """Have participants on a shard that is led here decided as their coordinators were; raises Refused."""
        results: list[Refusal | None] = []
        for portion in resolutions_in_portions(shard.view, resolutions):
            resolved = await self._cluster.require(shard, Resolve(portion))
            assert isinstance(resolved, Resolved), "what the rules answer to it"
            results += resolved.results
        refused = [refusal.value for refusal in results if refusal is not None and is_refused(refusal)]
        if refused:
            # Only a producer's own mistake does this: operators are to see it, but it may make as many as it likes.
            self._metrics.resolutions_refused.inc(len(refused))
            text = "a participant is not decided as its coordinator"
            log.error(text, shard=shard.number, refusal=refused[0], participants=len(refused))
        return Resolved(tuple(results))

    # What other nodes say

    def was_asked(self, node: str, said: relay_pb2.Errand) -> None:
        """Do what another node asks for, and report, also that it was not done: others there wait for their turn."""
        shard = self._cluster.shards.get(said.shard)
        if shard is None or not 0 < parts_said(said) <= PARTS_MAX:
            return
        self._asking.hear(lambda: self._report(node, said.errand, shard, errand_of(said)))

    async def _report(self, node: str, number: int, shard: Shard, errand: Errand) -> None:
        report = relay_pb2.Report(errand=number, shard=shard.number)
        if makes_sense(errand, shard.number):
            report.outcomes.extend(await self._do(shard, errand) or ())
        else:
            log.warning("an errand of another node makes no sense", node=node, shard=shard.number)
        self._cluster.host.tell(node, relay_pb2.Relay(report=report).SerializeToString())

    def was_answered(self, node: str, report: relay_pb2.Report) -> None:
        """Take what came of an open errand, from the node that was told of it; of anything else nothing is made."""
        self._asking.answered(node, report.errand, report, report.shard)
