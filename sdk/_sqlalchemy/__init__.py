"""The support for SQLAlchemy. `_db` loads `adapter` and `sources` when needed, and `bind()` loads `binding`."""
