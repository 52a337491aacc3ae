"""Publishing, preparing and deciding: validates frames and proposes them to their shard.

- Proposing: start with `frames`, which returns a `pending` proposal. `decisions` splits large decisions, and
  `cross_shard` builds the commands of coordinators and participants.
- Small frames of different streams share their checks and their proposal: `core.joiner` collects them, and `joined`
  says which of them fit together.
- Before that: `identities` names frames that lack an identity. `metadata_wait` and `stale_routes` handle a topic that
  has just been created or has grown. `retries` recognizes a request id that needs no second command.
- `piggyback` leases to waiting consumers in the same group commit, and `sources` fences outbox shippers.
"""
