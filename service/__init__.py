"""The TallyMQ server: everything that talks to clients or depends on a clock.

A front decodes a request and calls an operation of the core. The core authorizes and validates it, proposes a command
to the right shard, and returns the result. The state machine makes all decisions about messages. The server remembers
only who is waiting, and clients restore that after a restart.

Invariants:

- Every failure leaves as an entry of the error table, which says whether the request certainly did not happen
  (`core.errors`). Invalid requests are rejected before anything is proposed (`proto.broker_logic`).
- Records are validated once on arrival and never re-encoded. Only visible records are delivered.
- Streams have backpressure in frames and in bytes. Nothing more is leased for a consumer that does not read, and less
  for one that answers late. Connections, long-lived calls and unparsed requests have limits too.
- Only a shard's leader leases, sends checks and expires. Other nodes redirect to it (`core.cluster`).
- Due times are compared with the shard's clock, not this machine's (`core.alarm`).
- A draining node rejects new calls and finishes those in flight (`core.lifecycle`).
- Logs contain only the node's own lines and no client data. That is why gRPC's logging is off below: it would print a
  client's GOAWAY text verbatim.

Reading order: `server.node`, `server.wiring`, `core.operations`, `core.broker`, `fronts.native.messaging`, then
`core.produce`, `core.consume`, `core.transactions`, `core.admin`, `controllers` and `features`.
"""

import os

# Read when gRPC is first used. Set it yourself to debug gRPC.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")
