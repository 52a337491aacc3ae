"""Transaction checks and the resolution of cross-shard transactions.

A check takes this path. It passes `check_forwarder` only if the producer is connected to another node:

    shard_checks -> [check_forwarder] -> sessions -> the producer

- Checks: start with `checks`, which connects the parts and applies the answers. `check_messages` builds a check, and
  `halves` reads its half batches. `rollback_holds` delays the rollbacks of RocketMQ's checkers.
- Whom to ask: `producers` lists the sessions of all nodes, and `session_failover` passes over a silent one.
- Across shards: `cross_shard` delivers decisions and inquiries, which `resolution_codec` encodes.
"""
