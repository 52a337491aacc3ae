"""A credential for a client's channel, and access to the channel's connection."""

from typing import Any

from tallymq._transport.channel import NodeChannel

SECRET = "5ec2e7" * 10
KEY = f"TMQ{'A' * 16}:{SECRET}"


def protocol_of(channel: NodeChannel) -> Any:
    """Return the protocol object of the open connection."""
    return channel._channel._protocol
