"""An in-process broker for tests: `Tally("memory://")`. It runs the server's own state machine, `tallymq.txn`.

Frames, batching, retries, checks, leases, marker rows and the inbox are real. Durability, replication and TLS are
absent. See docs/testing.md.

Example:
    with Broker() as broker, Tally(broker.url, group="bank", checker=engine) as tally: ...
"""

from __future__ import annotations

from tallymq.exceptions import MemoryFull, SimulatedCrash
from tallymq.memory.broker import Broker, DeadLetter, KnownTransaction, broker, broker_of

__all__ = ["Broker", "DeadLetter", "KnownTransaction", "MemoryFull", "SimulatedCrash", "broker", "broker_of"]
