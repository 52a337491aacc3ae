"""The description of a load, as it is passed to a load process."""

from dataclasses import dataclass
from typing import Literal

from tallymq._base.settings import Forwarding
from tallymq.types import Tls

Kind = Literal["publish", "transactions", "end-to-end"]
KINDS: tuple[Kind, ...] = ("publish", "transactions", "end-to-end")
GROUP = "tallymq-bench"
"""The producer and consumer group of every run, so that runs do not pile up groups."""
BODY_BYTES_MIN = 16
FAILURES_MAX = 100
"""A process gives up after this many failures."""


@dataclass(frozen=True)
class Offer:
    """Closed loop at `rate` 0, otherwise `rate` operations a second. `in_flight` bounds both."""

    url: str
    kind: Kind
    topic: str
    body_bytes: int = 1024
    in_flight: int = 64
    rate: float = 0.0
    seconds: float = 10.0
    warm_up_s: float = 2.0
    timeout_s: float = 30.0
    tls_ca: str = ""
    tls_certificate: str = ""
    tls_key: str = ""
    cluster: str = ""
    forwarding: Forwarding | None = None
    credential_file: str | None = None
    clients: int = 1
    """The clients among which the operations in flight are divided. Each has its own connections."""

    @property
    def tls(self) -> Tls | None:
        """The TLS files, if any."""
        if not self.tls_ca:
            return None
        return Tls(self.tls_ca, self.tls_certificate or None, self.tls_key or None)
