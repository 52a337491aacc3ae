"""Mirrors: copies of another cluster's topics, which the target pulls.

`source` serves the reads of other sites. At the target, `runner` starts a `copier` for each stream whose shard this
node leads. `model` has the values that they share, and `wire` their protobuf form. The operator's use cases are in
`core.admin.mirrors`, and the connection is `server.mirror_link`.
"""
