"""The light transport: a Produce stream on a connection of its own, which costs much less for each frame than gRPC.

`offers` invites the clients of gRPC streams, `front` admits their HTTP Upgrade, and `connection` carries the stream.
"""
