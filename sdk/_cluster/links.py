"""What a missing link between two answering nodes holds up, and what ends the wait."""

from __future__ import annotations

from tallymq._cluster.survey import Answer, Survey, shards_text

REPAIR = "Look at the network and the certificates between them; both logs say why."


def unlinked_peers(answer: Answer, cluster_view: Survey) -> list[str]:
    """Return the answering nodes that a node has no connection to."""
    responding = {each.node for each in cluster_view.responding}
    return sorted(responding - {answer.node, *answer.report.connected_nodes})


def missing_link_texts(answer: Answer, cluster_view: Survey) -> tuple[str, str]:
    """Return the message and the action for a node that has unlinked peers."""
    peers = unlinked_peers(answer, cluster_view)
    message = f"{answer.node} has no connection to {', '.join(peers)}, though both answer."
    leaders = {number: cluster_view.leader(number) for number in cluster_view.shard_numbers}
    out_of_reach = [number for number, leader in leaders.items() if leader is not None and leader[0].node in peers]
    if not out_of_reach:
        return message, REPAIR
    message += f" Its polls, calls and decisions for {shards_text(out_of_reach)} wait."
    fully_linked = sorted(each.node for each in cluster_view.responding if not unlinked_peers(each, cluster_view))
    if not fully_linked:
        return message, f"No node has all links, so no leader can move, and the wait lasts until a repair. {REPAIR}"
    moving = f"If no leader moves to {' or '.join(fully_linked)} within 20 seconds, try `tallymq shard transfer`."
    return message, f"{REPAIR} {moving}"
