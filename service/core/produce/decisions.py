"""Proposes decisions as one entry, or in chunks if they exceed the apply cost of one entry."""

import asyncio
from collections.abc import Iterator

from msgspec.structs import replace

from tallymq.raftlog.errors import OutcomeUnknown
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.txn.messages.transaction import contradicted
from tallymq.txn.model.commands import Decide, Decision
from tallymq.txn.model.outcomes import Decided, DecisionOutcome, Rejection, Result
from tallymq.txn.queries.apply_cost import decisions_in_chunks

_EXPIRED = DecisionOutcome(0, 0, Rejection.HANDLE_EXPIRED)


def propose_decisions(cluster: Cluster, shard: Shard, command: Decide) -> asyncio.Future[Result]:
    """Propose decisions. Raises Refused if they certainly were not proposed; the future may raise raftlog errors."""
    if len(command.decisions) == 1 or not shard.is_leader:
        return cluster.propose(shard, command)
    if all(decision.index <= shard.applied_index for decision in command.decisions):
        return _propose_stored(cluster, shard, command)
    return asyncio.ensure_future(_propose_known(cluster, shard, command))


async def _propose_known(cluster: Cluster, shard: Shard, command: Decide) -> Decided:
    """Propose the decisions whose indexes are applied, and answer the other decisions as expired.

    The cost of a decision on an unapplied index is unknown, so each such decision might need its own entry. None of
    them is valid: a producer learns an index from a reply, so the leader has applied every valid index. The read
    barrier confirms that this node is still the leader.
    """
    await shard.read_barrier()
    stored = [decision.index <= shard.applied_index for decision in command.decisions]
    known = tuple([decision for decision, is_stored in zip(command.decisions, stored, strict=True) if is_stored])
    result = await _propose_stored(cluster, shard, replace(command, decisions=known)) if known else Decided(())
    assert isinstance(result, Decided), "the result type of Decide"
    outcomes = iter(result.outcomes)
    return Decided(tuple([next(outcomes) if is_stored else _EXPIRED for is_stored in stored]))


def _propose_stored(cluster: Cluster, shard: Shard, command: Decide) -> asyncio.Future[Result]:
    """Propose decisions on applied indexes: as one entry if their apply cost allows it, and otherwise in chunks."""
    chunks = decisions_in_chunks(shard.view, command, shard.applied_index)
    first = next(chunks)
    if len(first) == len(command.decisions):
        return cluster.propose(shard, command)
    if contradicted(command.decisions):
        # The state machine detects contradictions only within one entry.
        raise Refused(Error.CONTRADICTION)
    begun = cluster.propose(shard, replace(command, decisions=first))
    return asyncio.ensure_future(_propose_rest(cluster, shard, begun, command, chunks))


async def _propose_rest(
    cluster: Cluster,
    shard: Shard,
    begun: asyncio.Future[Result],
    command: Decide,
    chunks: Iterator[tuple[Decision, ...]],
) -> Decided:
    """Propose each chunk after the previous chunk has been applied, and return the outcomes of all chunks."""
    result = await begun
    assert isinstance(result, Decided), "the result type of Decide"
    outcomes = result.outcomes
    try:
        for chunk in chunks:
            result = await cluster.propose(shard, replace(command, decisions=chunk))
            assert isinstance(result, Decided), "the result type of Decide"
            outcomes += result.outcomes
    except Exception as error:
        # Some chunks were applied, so the error must not claim that nothing happened. Retrying is safe.
        raise OutcomeUnknown(f"{len(outcomes)} of {len(command.decisions)} decisions were applied") from error
    return Decided(outcomes)
