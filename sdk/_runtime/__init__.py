"""Runs a client: its registrations, the engine's thread, startup and shutdown, and the flows of its operations.

- Life cycle: `registry` collects the checks and consumers, and `runtime` assembles, starts and closes the parts. `host`
  runs them on a thread for the blocking client. `startup`, `signals` and `health` serve a worker process.
- Operations: `flows` has the client's calls, `sending` the commit of a database transaction with its messages, and
  `handles` the objects that both clients return. `topics` creates the declared topics before their first use.
  `databases` holds the checker and the inbox, and finds the transaction that a message joins.
- Mistakes: `open_transactions` tracks the open database transactions, and `immediate` refuses a publish that is not
  part of one. `renaming` keeps a renamed service from applying messages again.
"""
