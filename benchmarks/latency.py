"""The measurements of a load generator and the format in which it reports them."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from tallymq.cli.bench.load.latency import Latencies


def percentile(sorted_values: Sequence[float], fraction: float) -> float:
    """Return the value at quantile `fraction`, or 0 if there are no values."""
    if not sorted_values:
        return 0.0
    return sorted_values[min(len(sorted_values) - 1, int(len(sorted_values) * fraction))]


@dataclass
class Window:
    """The counts and latencies of the measurement window. Latencies are in seconds, one per frame."""

    operations: int = 0
    body_bytes: int = 0
    latencies: Latencies = field(default_factory=Latencies)

    def note(self, operations: int, body_bytes: int, latency: float | None) -> None:
        """Record a completed frame. `latency` is None if it has none."""
        self.operations += operations
        self.body_bytes += body_bytes
        if latency is not None:
            self.latencies.note(latency)

    def summary(self, seconds: float, cpu_seconds: float) -> dict[str, object]:
        """Return the results in the format of `tallymq.cli.bench.load`."""
        return {
            "operations": self.operations,
            "body_bytes": self.body_bytes,
            "seconds": round(seconds, 6),
            "client_cpu_s": round(cpu_seconds, 3),
            "latencies_us": self.latencies.pairs(),
        }
