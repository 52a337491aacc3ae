"""The outbox: messages wait in `tallymq_outbox`, and the outbox shipper sends each once, in order per key.

Every client that has an outbox runs a shipper, and so does the relay (`tallymq relay`). A lease lets one shipper of a
producer group work at a time. The table of the leases is `tallymq_relay`.

- `fallback` decides when a transaction uses the outbox instead of half messages, and `rows` writes to the table.
- `shipper` is the loop. `schedule` has the pauses between its rounds, and `pacing` the length of one under load.
- Each round takes the lease (`leaseholder`, with the SQL in `leases`) and finds rows (`reading`). It publishes them
  through `shipping`, and `lost_commits` marks those that a restore of the database may have brought back.
- With `keep_sent`, a round moves its rows to `kept_rows`, in the format of `packing`. `keeping` is the group's record
  of that. Between the rounds, `keeper` puts rows back for a restored cluster (`resending`), and deletes old ones
  (`kept_upkeep`).
- `legacy_rows` settles the rows that an earlier release has sent as half messages.
- `other_groups` finds the rows that a renamed service has left behind.
"""
