"""The listener of the remoting protocol.

`front` accepts each `connection`, which reads `frames` and hands them to `requests`. That identifies the caller by its
`signatures` and runs a handler of `routes`, `clients`, `producing` or `consuming` with a `call`. A `client` is what one
connection has registered: its `checks`, and its part in the `groups`. `codes`, `names`, `incoming` and `outgoing`
convert errors, names and messages.
"""
