"""A client's health as a whole, and the pages that show it."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from tallymq._base.metrics_server import MetricsServer, page_of
from tallymq.types import Health

NOT_STARTED = Health(is_live=True, problems=("The client has not started.",))
NO_SESSION = Health(is_live=True, problems=("The client cannot reach the broker to answer checks.",))
CLOSING = Health(is_live=True, problems=("The client is closing.",))
CLOSED = Health(is_live=False, problems=("The client is closed.",))
METRICS = {"tallymq_worker_up": ("gauge", "1 if the worker is ready")}


def combined(parts: Sequence[Health]) -> Health:
    """Return the health of a client that has these parts."""
    problems = tuple(problem for part in parts for problem in part.problems)
    return Health(is_live=all(part.is_live for part in parts), problems=problems)


def health_server(health: Callable[[], Health]) -> MetricsServer:
    """Return a server whose /health is for a liveness probe, and whose /ready is for a readiness probe."""

    def problems() -> str:
        return "\n".join(health().problems)

    return MetricsServer(
        page=lambda: page_of(METRICS, {}, [int(health().is_ready)]),
        problem=lambda: "" if health().is_live else problems(),
        readiness_problem=problems,
    )
