"""The guard: it moves the application's commits to the end of the transaction of a block, a handler or a task.

A commit only sets a savepoint, called a *checkpoint*, and a rollback goes back to the last checkpoint. That holds for
the connection's methods, for `with connection:` and for COMMIT and ROLLBACK statements. A rollback before the first
checkpoint is real, so code that never rolls back pays for no savepoint. docs/decisions/guard.md has the reasons.

The *owner* of the transaction (the block, the inbox or the task worker) takes these steps:

    Adapter.prepare(), BEGIN, Guard(), the block's body or each call(), finish(), stop(), settle(),
    store the messages, COMMIT

The transaction has one of four states (`Status`), and never returns to an earlier one:

    INTACT --- a real rollback loses work ---> ROLLED_BACK
      |                                          |
      | a refusal, or a failed rollback          | the same, or the lost work included a commit
      v                                          v
    DOOMED --- a real rollback loses work ---> LOST

Invariants, unless the guard only watches (`Policy`):

1. The application's changes commit together with the client's marker, outbox or inbox rows, or not at all.
2. A statement that would commit becomes a checkpoint, or is refused before it is sent. A stored procedure of MySQL can
   commit unseen, and the owner is told if one has run. So can an alias of a driver's method that the routes missed.
3. A refusal is final, even if the application catches it: in DOOMED and LOST, `settle` raises.
4. In those states, and once the database reports that the transaction is over, only rollbacks and releases of
   savepoints are sent. Any other statement might commit by itself.
5. A rollback to a savepoint withdraws the messages that were published since. Only INTACT settles with messages.
6. The guard runs statements of its own only where the application runs a statement, commits or rolls back, and before
   or after the application's code.
7. `stop` removes every hook, even if it is interrupted.

A module imports only those in the rows below it, or later in its row:

    beneath, guard                    what the ORMs, the owner and the drivers call
    statements                        passes, replaces or refuses the application's SQL
    transaction                       imitates commit(), rollback() and close()
    attempt, history, state           whether to run a call again, what it has done, and whether that may commit
    messages, swallowed, repeats      the messages that wait for COMMIT, and the publishes that fail or repeat
    commit_effects, local_settings    what else PostgreSQL's COMMIT does
    first_reads                       what else MySQL's COMMIT does: it ends the snapshot
    routing, cpython, stored_methods  the process-wide changes of the drivers
    link, hooks, intercept            the hooked connection, the adapters' contract, and how methods are overridden
    checkpoints, savepoints, control  the guard's savepoints, the application's, and the kinds of statements
    policy, undone                    the owner's options, and the errors

Rejected alternatives:

- *A proxy, a cursor factory or SQLite's authorizer.* A driver's C functions refuse a proxy, and a block cannot exchange
  the connection that the program already holds. A cursor factory or an authorizer would replace the program's own
  factory or authorizer.
- *A statement at each publish on every driver,* to let the database count the messages. It would end a result that the
  program is still streaming, and would race with other threads.
- *A cursor that makes COMMIT fail, from the start of every block.* The isolation level could no longer be chosen inside
  the block.
- *`XA START` on MySQL,* which would also stop a stored procedure's COMMIT. It would subject every transaction to the
  limits of XA in replication, clusters and proxies. Instead, a handler that calls a procedure gets a separate
  transaction for each message.
"""

from tallymq._db.guard.guard import Guard, call_for_effect, current_guards, guard_of
from tallymq._db.guard.hooks import FlowRunner, Hooks, Observer, checking, noting
from tallymq._db.guard.policy import Policy

__all__ = [
    "Guard",
    "Hooks",
    "Observer",
    "Policy",
    "FlowRunner",
    "call_for_effect",
    "checking",
    "current_guards",
    "guard_of",
    "noting",
]
