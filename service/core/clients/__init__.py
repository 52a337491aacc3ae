"""The connections of clients to one node or gateway.

`registry` lists and closes them. `sockets` does so for gRPC, which hides its connections. `expiry` remembers
the clients' credentials that expire soon.
"""
