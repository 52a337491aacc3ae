"""Serves any request on any node or gateway, by running its operation on the shard's leader.

`broker` is the interface. `router` picks the node and retries, `poller` and `subscription` consume from all shards,
and `rpc` and `codec` carry the calls. `route_feed` pushes the leaders in the `directory` to clients.
"""
