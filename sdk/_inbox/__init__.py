"""The inbox: rows that commit with a handler's effect, so that a second delivery changes nothing.

Start with `inbox`, which runs one worker's transactions.

- `rows` inserts a transaction's rows before the handler is called. `copies` says which rows a message has.
- `horizon` refuses a message whose row may have been pruned.
- `key_locks` stores each key's highest fencing token, which stops a consumer that has lost its lease.
- `bound` limits the wait for those rows, and `keepalive` has PostgreSQL free the rows of a lost machine.
- `locking` marks the statements whose wait `bound` limits.
- `late_use` refuses what a task or thread sends on `db` after its handler has ended.
- `causes` derives the ids of the messages that a handler publishes.
- `sql` has the statements.
"""
