"""Notices about nodes that are up but slow, or drained. A notice is a check, a subject, a message and an action."""

import statistics
from collections.abc import Iterator

from tallymq._base.formats import duration_text
from tallymq._shared.cluster.setup import Notice
from tallymq._shared.cluster.survey import Answer, Survey

SLOW_LAG_MS = 30
SLOW_LAG_FACTOR = 5
"""A node is slow above this lag and this multiple of the median node's. The alert TallyMQNodeSlow has the same rule."""
SATURATED_PERCENT = 70
"""From this share of a core on, a node's own work explains its lag."""


def slow_nodes(cluster_view: Survey) -> list[Answer]:
    """Return the nodes whose event loop lags far more than most. If all are equally busy, there are none."""
    usual_ms = _usual_lag_ms(cluster_view)
    lag_ms_max = max(SLOW_LAG_MS, SLOW_LAG_FACTOR * usual_ms)
    return [answer for answer in cluster_view.responding if answer.report.load.loop_lag_ms > lag_ms_max]


def node_state_notices(cluster_view: Survey) -> Iterator[Notice]:
    """Yield a notice for each node that is slow or drained."""
    slow = {answer.node for answer in slow_nodes(cluster_view)}
    for answer in cluster_view.responding:
        node = answer.node
        if node in slow:
            yield "load", node, _slow_message(answer, cluster_view), _slow_action(answer, cluster_view)
        elif cluster_view.is_drained(node):
            message = f"{node} is drained, so it leads no shards, and the other nodes do its share."
            yield "nodes", node, message, f"When its maintenance is over, run `tallymq node undrain {node}`."


def _usual_lag_ms(cluster_view: Survey) -> float:
    lags_ms = [answer.report.load.loop_lag_ms for answer in cluster_view.responding if _reports_lag(answer)]
    return statistics.median(lags_ms) if lags_ms else 0


def _reports_lag(answer: Answer) -> bool:
    """Return whether the node has run for a minute. It then reports a lag, which it rounds up."""
    return answer.report.load.loop_lag_ms > 0


def _slow_message(answer: Answer, cluster_view: Survey) -> str:
    load = answer.report.load
    usual = duration_text(round(_usual_lag_ms(cluster_view)))
    return (
        f"{answer.node} is slow: calls wait {duration_text(load.loop_lag_ms)} for its event loop, against {usual} "
        f"on most nodes. It has used {load.busy_percent}% of a core for a minute."
    )


def _slow_action(answer: Answer, cluster_view: Survey) -> str:
    node = answer.node
    if answer.report.load.busy_percent >= SATURATED_PERCENT:
        return "Its own work is the cause, so draining it would only move the load. Run `tallymq cluster rebalance`."
    causes = "Look for a CPU limit, a busy neighbour or swapping on its machine."
    if cluster_view.is_drained(node):
        return f"It is drained already. {causes} Then run `tallymq node undrain {node}`."
    return f"Move its leaderships to the others with `tallymq node drain {node}`. {causes}"
