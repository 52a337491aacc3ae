"""Work on a whole inbox, for `inbox_keep=` and `tally.admin`.

`pruning` deletes old rows, and `upkeep` does that in the background of a client. `access` is the way to the service and
the database, also for reconciliation. Handlers' transactions are in `tallymq._consume.inbox`.
"""
