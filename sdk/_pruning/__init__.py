"""Deletes old inbox rows, finished sagas and barriers, for `inbox_keep=` and `tally.admin`.

`upkeep` runs `pruning` in the background of a client. `access` is the way to the service and the database, also for
reconciliation.
"""
