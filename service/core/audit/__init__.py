"""Writes the audit log.

`changes` wraps the operations whose rows ask for it, and `core.current_change` lets their first proposal store a record
before it. `catalog` says which arguments are recorded. `denials` aggregates denials. `outbox` takes records to the
metadata shard's leader.
"""
