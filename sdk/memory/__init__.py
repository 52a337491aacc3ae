"""An in-process broker for tests: `Tally("memory://")`. It runs the server's own state machine, `tallymq.txn`.

Frames, batching, retries, checks, leases, marker rows and the inbox are real. Durability, replication and TLS are
absent. See docs/testing.md.

Tests use `broker`, which controls the `clock` and injects `faults`. The other modules implement it:

- `core` has the lock and the timers, `state` what all parts share, and `shard` the state machine's keys.
- A client reaches it through `channel` and `streams`.
- Producers are served by `produce`, `checks` and `cross_shard`.
- Consumers are served by `consumers`, `groups`, `filters`, `leases`, `claims` and `broadcast`.
- `admin` and `transactions` answer `tally.admin`.

Example:
    with Broker() as broker, Tally(broker.url, group="bank", checker=engine) as tally: ...
"""

from tallymq.exceptions import MemoryFull, SimulatedCrash
from tallymq.memory.broker import Broker, DeadLetter, KnownTransaction, broker, broker_of

__all__ = ["Broker", "DeadLetter", "KnownTransaction", "MemoryFull", "SimulatedCrash", "broker", "broker_of"]
