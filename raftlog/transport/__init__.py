"""Connections between nodes: TLS, handshake, framing and message encoding.

`links` keeps one `connection` per peer, made by `dialer` or `acceptor` and authenticated by `tls`, `handshake` and
`duplicates`. `framing` splits and queues the bytes, and `codec` encodes Raft messages and log entries.
"""
