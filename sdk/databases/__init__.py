"""The SQL of the client's tables, in `schema`."""
