"""The support of SQLAlchemy. `_db` loads `adapter` and `sources` by name when needed; `bind()` adds a `binding`."""
