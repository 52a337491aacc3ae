"""Quotas of tenants and users.

`enforcer` admits frames on each node, with what `storage` measures there and what `ledger` knows of the other nodes.
`controllers.quotas` connects the two. `charges` applies the same figures to every proposal that stores something.
`connections` limits the connections of one node or gateway.
"""
