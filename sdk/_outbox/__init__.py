"""The outbox: messages wait in `tallymq_outbox`, and a relay sends each once, in order per key.

`relay` is the loop. It gets its rows from a round (`leases`, `reading`) and publishes them through `shipping`, or
through `halves` while a node is too old for that. `fallback` decides when half messages give way to the outbox.
"""
