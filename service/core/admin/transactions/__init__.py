"""Transactions and messages by ID: their `handlers`, a `key_search` of those in doubt, and the `timeline` of one."""
