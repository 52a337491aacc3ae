"""The shared pools of one node or gateway, by name, and their metrics."""

from collections.abc import Callable, Iterable

from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric

from tallymq.service.core.errors import Error
from tallymq.service.core.shares.pool import Shares
from tallymq.service.core.shares.refusals import Refusals
from tallymq.service.core.shares.turns import Turns

REQUEST_BYTES_DEFAULT = 512 << 20


class Pools:
    """`is_administrator` takes a principal's name, and is asked only when a pool is full."""

    def __init__(
        self, is_administrator: Callable[[str], bool] = lambda _: False, request_bytes_max: int = REQUEST_BYTES_DEFAULT
    ) -> None:
        self.by_name: dict[str, Shares] = {}
        self.turns = Turns()
        self.deferred_turns = Turns()
        """For new sessions, new subscriptions and route requests, which always take turns."""
        self.refusals = Refusals()
        self._is_administrator = is_administrator
        self._memory_limits: dict[Shares, int] = {}
        self._divisor = 1
        self.request_bytes = self.get(
            "request_bytes", request_bytes_max, "bytes of requests in progress", takes_memory=True
        )
        """The budget of all fronts together. A front holds a request's size from reading it until it has answered."""
        self.reply_bytes = self.get("reply_bytes", request_bytes_max, "bytes of unread replies", takes_memory=True)
        """The replies of gRPC calls. They have a pool of their own, so that producers cannot stop consumers."""

    def get(
        self, name: str, limit: int, what: str, error: Error = Error.OVERLOADED, *, takes_memory: bool = False
    ) -> Shares:
        """Return a pool, and create it at the first call. `name` is its label in metrics."""
        if name not in self.by_name:
            self.by_name[name] = Shares(limit, what, error, self._is_administrator)
            if takes_memory:
                self._memory_limits[self.by_name[name]] = limit
                self.cut(self._divisor)
        return self.by_name[name]

    def cut(self, divisor: int) -> None:
        """Divide the limits of the pools that take memory. 1 restores them."""
        self._divisor = divisor
        for pool, limit in self._memory_limits.items():
            pool.limit = limit // divisor

    def collect(self) -> Iterable[Metric]:
        """Return the metrics of all pools."""
        used = GaugeMetricFamily("tallymq_pool_used", "What a shared pool holds", labels=["pool"])
        limit = GaugeMetricFamily("tallymq_pool_limit", "The level from which a pool applies shares", labels=["pool"])
        rejections = CounterMetricFamily("tallymq_pool_rejections", "Requests beyond a share", labels=["pool"])
        for name, pool in self.by_name.items():
            used.add_metric([name], pool.used)
            limit.add_metric([name], pool.limit)
            rejections.add_metric([name], pool.rejections)
        return used, limit, rejections
