"""Finds the shards that are damaged on too many replicas to elect a leader, and says how to recover them."""

from tallymq._shared.cluster.survey import Survey
from tallymq.proto import admin_pb2 as admin

DAMAGED = "this node's replica was damaged"
"""How the health of a replica begins until it has been rebuilt. Nodes of two versions must agree on it."""


def damaged_nodes(number: int, cluster_view: Survey) -> set[str]:
    """Return the answering nodes whose replica of a shard waits to be rebuilt."""
    return {answer.node for answer, replica in cluster_view.replicas(number) if _is_damaged(replica)}


def needs_recovery(number: int, cluster_view: Survey) -> bool:
    """Return whether a shard's other voters are no majority, even if all of them run."""
    if cluster_view.leader(number):
        return False
    # A damaged replica may have lost the latest changes of the membership.
    replicas = [replica for _, replica in cluster_view.replicas(number)]
    voters = set(max(replicas, key=lambda replica: (not _is_damaged(replica), replica.status.last_index)).voters)
    damaged = voters & damaged_nodes(number, cluster_view)
    return bool(damaged) and 2 * len(damaged) >= len(voters)


def recovery_advice(cluster_view: Survey) -> str:
    """Return the steps that recover the cluster.

    The survivor is the node with the fewest damaged replicas, then with the most entries. All other nodes are merged:
    a damaged replica may hold entries that no intact one has, and the survivor may lack some shards.
    """
    survivor = min(
        cluster_view.responding,
        key=lambda answer: (
            sum(map(_is_damaged, answer.shards)),
            -sum(each.status.last_index for each in answer.shards),
        ),
    ).node
    others = [answer.node for answer in cluster_view.answers if answer.node != survivor]
    merges = "".join(f" --merge DATA_OF_{node}" for node in others)
    silent = ", ".join(answer.node for answer in cluster_view.answers if answer.silent)
    # A silent node may know a later membership, in which the damaged replicas have no vote.
    first = f"Start {silent} if you can. If there is still no leader, stop" if silent else "Waiting does not help. Stop"
    return (
        f"{first} all nodes, and keep every data directory. Copy those of {', '.join(others)} to {survivor}, and run "
        f"there, with its usual settings: `tallymqd recover{merges}`. That shows what survives; repeat it with "
        f"--accept-data-loss, start {survivor}, and add the other nodes again. "
        "See docs/runbooks/lost-majority.md#damage-on-a-majority."
    )


def _is_damaged(replica: admin.ShardReport) -> bool:
    return replica.status.health.startswith(DAMAGED)
