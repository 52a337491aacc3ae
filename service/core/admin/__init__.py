"""Administration use cases, independent of any protocol.

`administration.Administration` offers them by subject: topics, consumer groups, transactions, node status, membership
operations and joining. Each use case takes a `Principal` and plain values, calls `Authorizer.authorize` first,
validates its arguments, and returns plain values or raises `Refused`. A zero limit or setting selects the default.
"""
