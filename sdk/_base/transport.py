"""Describes the kind of broker that a client's address names: a cluster on the network, or `memory://`.

The rest of the client reads the properties of a `Transport`, and never looks at the URL's scheme.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from tallymq._base.extensions import load_extension
from tallymq._base.optional import load

MEMORY = "memory://"
ADDRESS_HINT = "Write tally://host:port,host:port, or memory://."


@dataclass(frozen=True, slots=True)
class Transport:
    """The properties of one kind of broker. The defaults describe a cluster on the network."""

    addresses: tuple[str, ...] = ()
    """If not empty, the addresses to use in place of the nodes in the URL."""
    channels: Callable[[], Any] | None = None
    """If set, creates the object to use in place of gRPC's `Channels`."""
    now_ms: Callable[[], int] | None = None
    """If set, the clock that timers use in place of the local clock."""
    owner: object = None
    """The broker behind this transport. Only the package that made the transport uses it."""
    has_nodes: bool = True
    """Whether TLS, credentials, forwarding and calls to single nodes apply."""
    lingers: bool = True
    """Whether decisions and acknowledgements may be sent later, to share a Raft entry or save a thread switch."""
    creates_on_lookup: bool = False
    """Whether asking for a route may create the topic, with default options."""
    identifies_database: bool = True
    """Whether half messages are stamped with the identity of their database."""
    waits_for_probes: bool = False
    """Whether the database's probes may take a call's whole timeout, instead of going on in the background."""
    skipped_ms: Callable[[], int] | None = None
    """If set, returns how far a test has advanced the broker's clock."""


NETWORK = Transport()


def transport_of(url: str) -> Transport:
    """Return the transport of a URL, loading its package on first use. Raises ConfigurationError."""
    if not url.startswith(MEMORY):
        return NETWORK
    load("msgspec", "Struct", purpose="A broker in memory", install="msgspec")
    transport: Transport = load_extension("memory transport").transport_at(url)
    return transport
