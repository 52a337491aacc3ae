"""Transactions and messages by ID: their `handlers`, a `key_search`, their `contents`, and the `timeline` of one."""
