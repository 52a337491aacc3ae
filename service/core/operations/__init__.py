"""Every call that a front can forward to a node, with the rules that apply to it.

`table` lists the core's operations, and each feature has a table of its own. `model` says what a row means, and
`permissions` has the rules that rows share. Callers use `calls`, and `core.dispatch` enforces the rows. `retries`
tells a client whether it may repeat a call.

A caller names the handler, so mypy checks the call: `await call(TopicAdmin.delete_topic, principal, name)`. `call` is
`broker.call` for this node, `forwarding.call` for the cluster, or `forwarding.at(node)`.
"""
