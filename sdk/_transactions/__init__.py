"""Database transactions with messages: checks, marker rows and cross-shard prepares.

`_runtime.sending` runs a transaction with these parts.

- Before the commit: `home` refuses a transaction in another database, and `cross_shard` stores the half messages.
- After the commit: `markers` sends the decision, and then deletes the marker row.
- If no decision arrives: the broker's check comes on a stream of `sessions`, and `checks` answers it. `stamps` limits
  the answer to the transactions of this database.
"""
