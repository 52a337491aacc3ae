"""The outbox: messages wait in `tallymq_outbox`, and the outbox shipper sends each once, in order per key.

Every client that has an outbox runs a shipper, and so does the relay (`tallymq relay`). A lease lets one shipper of a
producer group work at a time. In this package's identifiers and in `tallymq_relay`, "relay" means the shipper.

- `fallback` decides when a transaction uses the outbox instead of half messages, and `rows` writes to the table.
- `relay` is the shipper's loop, and `pacing` sets the pause between its rounds.
- Each round takes the lease (`leases`) and finds rows (`reading`). It publishes them through `shipping`, or through
  `halves` while a node is too old for that.
"""
