"""The SQL of the client's tables, in `schema`, and two released import paths."""
