"""The light transport: a Produce stream on a connection of its own, which costs much less for each frame than gRPC.

`front` admits a client's HTTP Upgrade, and `connection` carries the stream.
"""
