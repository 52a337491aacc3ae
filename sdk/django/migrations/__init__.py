"""The migrations of the client's tables.

`0001_initial` creates all of them. The others add to a database that was migrated earlier: `0002_turn` the key locks,
`0003_waiting` an index of the outbox, and `0004_messages`, `0005_sagas` and `0006_pruning` the tables of the relay, of
sagas and of pruning.
"""
