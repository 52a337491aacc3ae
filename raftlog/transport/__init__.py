"""Connections between nodes: TLS, handshake, framing and message encoding."""
