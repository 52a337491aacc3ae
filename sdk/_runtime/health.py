"""A client's health as a whole, and the pages that show it."""

import asyncio
from collections.abc import Callable, Sequence

from tallymq._base.failure_streak import without_cause
from tallymq._base.metrics_server import MetricsServer, page_of
from tallymq._transport.routes import Routes
from tallymq.exceptions import TallyError
from tallymq.types import Health, jitter

RETRY_S = 2.0
NOT_STARTED = Health(is_live=True, problems=("The client has not started.",))
NO_SESSION = Health(is_live=True, problems=("The client cannot reach the broker to answer checks.",))
NO_BROKER = Health(is_live=True, problems=("The client cannot reach the broker.",))
CLOSING = Health(is_live=True, problems=("The client is closing.",))
CLOSED = Health(is_live=False, problems=("The client is closed.",))
METRICS = {"tallymq_worker_up": ("gauge", "1 if the worker is ready")}


def rejected(error: TallyError) -> Health:
    """Return the cause of a rejection as a failing loop, so that pages without a credential leave it out."""
    problems = (f"Logging in to the broker keeps failing: {error.message}",)
    return Health(is_live=True, problems=problems, background_problems=problems)


def combined(parts: Sequence[Health]) -> Health:
    """Return the health of a client that has these parts."""
    problems = tuple(problem for part in parts for problem in part.problems)
    background = tuple(problem for part in parts for problem in part.background_problems)
    handlers = [part.oldest_handler for part in parts if part.oldest_handler is not None]
    oldest = max(handlers, key=lambda handler: handler.running_s, default=None)
    is_live = all(part.is_live for part in parts)
    return Health(is_live=is_live, problems=problems, oldest_handler=oldest, background_problems=background)


async def watch_broker(routes: Routes) -> None:
    """Keep `routes.unreachable_since` current in a client that makes no call. Routes, once known, notice an outage."""
    routes.refresh_soon()
    while True:
        await asyncio.sleep(jitter(RETRY_S))
        if routes.unreachable_since is not None or routes.rejection is not None:
            routes.refresh_soon()


def remarks(health: Health) -> str:
    """Return the lines that a probe shows although it succeeds."""
    return "".join(f"{without_cause(each)}\n" for each in health.background_problems)


def health_server(health: Callable[[], Health]) -> MetricsServer:
    """Return a server whose /health is for a liveness probe, and whose /ready is for a readiness probe."""

    def problems() -> str:
        return "\n".join(map(without_cause, health().problems))

    return MetricsServer(
        page=lambda: page_of(METRICS, {}, [int(health().is_ready)]),
        problem=lambda: "" if health().is_live else problems(),
        readiness_problem=lambda: "" if health().is_ready else problems(),
        remarks=lambda: remarks(health()),
    )
