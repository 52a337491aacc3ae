"""Reconciliation: `comparing` walks the topic, `sent` reads the sender's keys, and `ledger` holds what they find.

`pending` finds the messages that are not in the topic yet.
"""
