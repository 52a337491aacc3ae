"""The outbox: messages wait in `tallymq_outbox`, and the outbox shipper sends each once, in order per key.

Every client that has an outbox runs a shipper, and so does the relay (`tallymq relay`). A lease lets one shipper of a
producer group work at a time. In this package's identifiers and in `tallymq_relay`, "relay" means the shipper.

`relay` is the shipper's loop. Each round of the loop reads rows (`leases`, `reading`) and publishes them through
`shipping`, or through `halves` while a node is too old for that. `fallback` decides when a transaction uses the outbox
instead of half messages.
"""
