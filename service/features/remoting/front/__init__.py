"""The listener of the remoting protocol.

`front` accepts each `connection`, which reads `frames` and hands them to `requests`. That identifies the caller by its
`signatures` and runs a handler of `routes`, `clients`, `producing`, `consuming` or `admin` with a `call`. A `client` is
what one connection has registered: its `checks`, and its part in the `groups`. `codes`, `names`, `tickets`, `incoming`
and `outgoing` convert errors, names, transaction ids and messages. `topics` and `dead_letters` provide the topics that
RocketMQ makes by itself.
"""
