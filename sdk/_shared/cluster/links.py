"""What a missing link between two nodes, or from a gateway to a node, holds up, and what ends the wait."""

from collections.abc import Container, Sequence

from tallymq._shared.cluster.survey import Answer, Survey, shards_text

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


def cut_gateways(cluster_view: Survey) -> dict[tuple[str, str], list[str]]:
    """Return the running nodes to which each gateway has no link, by the gateway's name and address.

    Only a gateway's own word counts. Its absence from a node's report may mean that either is starting or stopping.
    """
    responding = cluster_view.responding
    # Asked through the gateway itself, such a node does not answer, so its peers vouch for it.
    running = {node for answer in responding for node in (answer.node, *answer.report.connected_nodes)}
    found: dict[tuple[str, str], set[str]] = {}
    for answer in responding:
        for status in answer.report.gateways:
            if nodes := running.intersection(status.cut_nodes):
                found.setdefault((status.gateway, status.client_address), set()).update(nodes)
    return {gateway: sorted(found[gateway]) for gateway in sorted(found)}


def cut_gateway_texts(gateway: str, address: str, nodes: Sequence[str], cluster_view: Survey) -> tuple[str, str]:
    """Return the message and the action for a gateway that lacks links to these nodes."""
    names = ", ".join(nodes)
    message = f"Gateway {gateway} at {address} has no link to {names}, which {'runs' if len(nodes) == 1 else 'run'}."
    if shards := _shards_led_by(nodes, cluster_view):
        message += f" Its calls for {shards_text(shards)} fail, so its clients need another server."
    else:
        message += " Its calls will fail for any shard whose leader moves there."
    action = (
        "Look at the network and the certificates between them; the gateway's log says why. No leader moves for a "
        f"gateway: until the repair, stop the gateway, or run `tallymq node drain {nodes[0]}`."
    )
    return message, action


def _shards_led_by(nodes: Container[str], cluster_view: Survey) -> list[int]:
    """Return the shards that these nodes lead. A leader that does not answer is named by the most advanced replica."""
    return [number for number in cluster_view.shard_numbers if cluster_view.foremost(number)[1].status.leader in nodes]
