"""The support for SQLAlchemy. `_db` loads `adapter` and `sources` when needed, and `bind()` loads `binding`.

- `adapter` and `sources` present connections, sessions and engines to `_db`. `asyncio_kinds` has the async classes.
- `binding` sends messages with a session's commit, and `dropped` reports a session that ends without one.
- `guard` guards a transaction, whose savepoints and ends `events` follows. `writes` asks whether it has written,
  and `changes` tells that from its statements.
- `listeners` calls the application's `before_commit` listeners under a guard, and `listener_inputs` notices what the
  application has left for them.
- `scoped` and `flask` make the application's own session the inbox's while a handler runs.
"""
