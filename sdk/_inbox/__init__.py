"""The inbox: rows that commit with a handler's effect, so that a second delivery changes nothing.

`inbox` runs the handlers' transactions, with `key_locks` and `horizon`. `pruning` deletes old rows, and `upkeep` does
that in the background. `access` is their way to the service and the database, also for reconciliation.
"""
