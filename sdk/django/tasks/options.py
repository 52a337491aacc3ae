"""The OPTIONS of a backend in settings.TASKS."""

from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any

from tallymq._consume.options import LEASE_S_MAX
from tallymq._runtime.registry import CONCURRENCY_MAX
from tallymq.exceptions import ConfigurationError
from tallymq.types import Duration, Retry, duration_ms

ATTEMPTS_MAX = 100
DELIVERIES_MAX = 1_000
"""The broker's limit is generous, so that tasks outlast an outage of the database. The row counts a task's failures."""


@dataclass(frozen=True, slots=True)
class Options:
    """The options, which settings spell in upper case.

    Attributes:
        atomic: Run each task in a transaction that also stores its result. It must be given: with False a task may take
            effect twice, and with True a task that raises loses what it wrote about its failure.
        concurrency: How many tasks of each queue a worker runs at once.
        attempts: How often a task may raise before it has failed.
        backoff: The delay between attempts: see `Retry`.
        lease_s: How long a task stays with a worker that has died.
        results_kept: How long the results of successful tasks are kept. None keeps them forever.
    """

    atomic: bool
    concurrency: int = 8
    attempts: int = 1
    backoff: str = "1s..5m"
    lease_s: int = 30
    results_kept: Duration | None = "7d"

    def __post_init__(self) -> None:
        for name, most in (("concurrency", CONCURRENCY_MAX), ("attempts", ATTEMPTS_MAX), ("lease_s", LEASE_S_MAX)):
            value = getattr(self, name)
            if type(value) is not int or not 1 <= value <= most:
                raise ConfigurationError(f"{name.upper()} is a whole number from 1 to {most:,}, not {value!r}.")
        if type(self.atomic) is not bool:
            raise ConfigurationError(f"ATOMIC is True or False, not {self.atomic!r}.")
        self.retry()
        self.results_kept_ms()

    @classmethod
    def of(cls, given: Mapping[str, Any]) -> Options:
        """Read a backend's OPTIONS. Raises ConfigurationError."""
        known = [each.name.upper() for each in fields(cls)]
        for name in given:
            if name not in known:
                raise ConfigurationError(f"The backend has no option {name!r}.", hint=f"It has {', '.join(known)}.")
        if "ATOMIC" not in given:
            raise ConfigurationError(
                "The backend's OPTIONS must state ATOMIC. Without it, a task takes effect twice if its worker dies.",
                hint='Write "ATOMIC": True to commit a task\'s changes once, with its result; a task that raises is '
                'then rolled back. Write "ATOMIC": False if a repeat is harmless.',
            )
        return cls(**{name.lower(): value for name, value in given.items()})

    def retry(self) -> Retry:
        """Return the retry policy of the workers' group."""
        return Retry(DELIVERIES_MAX, self.backoff)

    def results_kept_ms(self) -> int | None:
        """Return `results_kept` in milliseconds."""
        return None if self.results_kept is None else duration_ms("RESULTS_KEPT", self.results_kept)
