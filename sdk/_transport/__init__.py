"""Connections to the nodes, and the routing table of topics and leaders.

Start with `access`, which joins the parts.

- Connections: `channel` makes calls to one node, `http2` is its connection, and `errors` says how a call has failed.
  `dial`, `sockets`, `tls`, `bearer` and `keepalive` open, secure and watch the connection, and `identity` checks that
  the node is of the right cluster. `light` is a second connection, for the Produce stream alone.
- Routes: `routes` is the table, with its parts in `routing`. `watch` receives pushed routes, and `fallback` decides
  when to forward through one node. `clock` estimates the broker's time.
- Calls: `leaders` follows a shard's leader, `servers` asks given servers in turn, and `nodes` runs a task for each
  node. `attempts` keeps the error of a retried call truthful.
"""
