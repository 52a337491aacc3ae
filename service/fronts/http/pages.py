"""The pages for operators, /metrics and /health. They need no credentials and close the connection."""

import json
from collections.abc import Awaitable, Callable
from typing import Any

from aiohttp import web

from tallymq.service.core.shares.time_slices import answer_of
from tallymq.service.observability.metrics import CONTENT_TYPE

PAGE_PATHS = ("/metrics", "/health")

Health = tuple[bool, dict[str, Any]]
"""Whether the node is healthy, and details."""


class Pages:
    """Serves the results of `metrics` and `health`, which may be awaitables."""

    def __init__(
        self, metrics: Callable[[], bytes | Awaitable[bytes]], health: Callable[[], Health | Awaitable[Health]]
    ) -> None:
        self._metrics = metrics
        self._health = health

    def add_to(self, application: web.Application) -> None:
        """Add the routes of both pages."""
        application.router.add_get("/metrics", self._metrics_page)
        application.router.add_get("/health", self._health_page)

    async def _metrics_page(self, _request: web.Request) -> web.Response:
        return _response(200, CONTENT_TYPE, await answer_of(self._metrics()))

    async def _health_page(self, request: web.Request) -> web.Response:
        is_healthy, details = await answer_of(self._health())
        status, word = (200, "ok") if is_healthy else (503, "not ok")
        text = json.dumps({"status": word, **details})
        if any("application/json" in value for value in request.headers.values()):
            return _response(status, "application/json", f"{text}\n".encode())
        return _response(status, "text/plain; charset=utf-8", f"{word}\n{text}\n".encode())


def _response(status: int, content_type: str, body: bytes) -> web.Response:
    response = web.Response(status=status, body=body, headers={"Content-Type": content_type})
    response.force_close()
    return response
