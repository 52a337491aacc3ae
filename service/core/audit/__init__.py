"""Writes the audit log.

`recorder` wraps the operations whose rows ask for it. Through `core.current_change`, the first proposal of such a call
stores a record before it (`changes`). `catalog` says which arguments are recorded. `denials` aggregates denials.
`outbox` takes records to the metadata shard's leader.
"""
