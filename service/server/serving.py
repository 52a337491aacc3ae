"""What a node and a gateway share: their fronts and metrics, from binding the ports to draining and stopping."""

import gc
from collections.abc import Callable
from typing import Any

from tallymq.service.auth.reloading import Reloader
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.api import Core
from tallymq.service.core.tasks import Tasks, wait_up_to
from tallymq.service.fronts.http.pages import Pages
from tallymq.service.observability.logs import dropped_lines
from tallymq.service.observability.loop_lag import LoopLag
from tallymq.service.observability.metrics import Metrics
from tallymq.service.server.fronts import build_fronts

LAST_S = 0.5
"""Time for the last replies to be sent after the last call has ended."""


class Serving:
    """Runs all fronts on one core. `report` returns whether the process is healthy, and details."""

    def __init__(
        self,
        settings: ServerSettings,
        metrics: Metrics,
        report: Callable[[], tuple[bool, dict[str, Any]]],
        reloader: Reloader,
    ) -> None:
        self.is_draining = False
        self.grace_s = 0.0
        self.lag = LoopLag(metrics.note_lag)
        self._core: Core | None = None
        self._tasks = Tasks()
        frozen = "Objects from startup that the garbage collector skips"
        metrics.gauge("tallymq_collector_spared_objects", frozen, lambda: [({}, gc.get_freeze_count())])
        metrics.total("tallymq_log_lines_dropped", "Log lines dropped because their reader stalled", dropped_lines)
        self._reloader = reloader
        expiry, rejected = "When a certificate in use expires", "1 while changed TLS files cannot be used"
        metrics.gauge("tallymq_certificate_expiry_timestamp_seconds", expiry, reloader.expiry_samples)
        metrics.gauge("tallymq_certificate_reload_failed", rejected, reloader.rejection_samples)
        self.grpc, self.http, self._fronts = build_fronts(settings, Pages(metrics.page, report))

    async def bind(self) -> None:
        """Take the ports. Raises StartFailedError or SettingsError."""
        for front in self._fronts:
            await front.bind()
            front.follow_certificates(self._reloader.server)

    async def start(self, core: Core) -> None:
        """Serve clients."""
        self._core = core
        self.lag.start()
        core.metrics.add_collector(core.pools.collect)
        self._tasks.start(core.clients.run())
        for front in self._fronts:
            await front.start(core)

    async def drain(self, grace_s: float) -> None:
        """Reject new calls, and wait up to `grace_s` for those in flight."""
        self.is_draining = True
        for front in self._fronts:
            await front.drain()
        if self._core is not None:
            self._core.draining.begun.set()
            await wait_up_to(grace_s, self._core.draining.idle.wait())

    async def stop(self) -> None:
        """Drain for up to `grace_s`, then close the ports and the remaining connections. A repeat does nothing."""
        if self._fronts:
            await self.drain(self.grace_s)
        while self._fronts:
            await self._fronts.pop(0).stop(min(self.grace_s, LAST_S))
        self._tasks.cancel()
        self.lag.stop()
