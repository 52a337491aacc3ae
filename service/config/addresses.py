"""The addresses that a server listens on and advertises, and the checks on those that other nodes advertise."""

import ipaddress
import re
import socket
from collections.abc import Collection
from typing import NamedTuple

from tallymq.service.config.settings import Address, ServerSettings
from tallymq.service.config.values import parse_address

ANYWHERE = ("0.0.0.0", "::")  # noqa: S104 - refused, not listened on
_LABEL = "[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?"
_HOST = re.compile(rf"{_LABEL}(\.{_LABEL})*\.?")


def is_ip(host: str) -> bool:
    """Return whether `host` is an address rather than a name."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def is_loopback(host: str) -> bool:
    """Return whether only this machine can reach `host`."""
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def is_host_name(host: str) -> bool:
    """Return whether `host` has the shape of a name in the DNS."""
    return _HOST.fullmatch(host) is not None


def is_wildcard(host: str) -> bool:
    """Return whether `host` means "all interfaces", however it is spelt. Such an address is only for listening."""
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return host == "0"


def listening_keys(settings: ServerSettings) -> list[str]:
    """Return the keys of the addresses that the node listens on."""
    return [*client_keys(settings), *http_keys(settings)] + (["listen_peers"] if settings.members else [])


def client_keys(settings: ServerSettings) -> list[str]:
    """Return the keys of the listeners for clients, except those for HTTP."""
    return [*grpc_keys(settings), *settings.feature_listeners]


def grpc_keys(settings: ServerSettings) -> list[str]:
    """Return the keys of the gRPC listeners."""
    return ["listen", "listen_rocketmq_tls"] if settings.listen_rocketmq_tls else ["listen"]


def http_keys(settings: ServerSettings) -> list[str]:
    """Return the keys of the HTTP listeners. `listen_http` replaces a `listen_metrics` whose address it includes."""
    http, metrics = settings.listen_http, settings.listen_metrics
    if http is None:
        return ["listen_metrics"]
    is_shared = http.port == metrics.port != 0 and includes(http.host, metrics.host)
    return ["listen_http"] if is_shared else ["listen_metrics", "listen_http"]


def api_key(settings: ServerSettings) -> str:
    """Return the key of the listener that serves the HTTP API, or "" if none does."""
    if settings.listen_http is not None:
        return "listen_http"
    return "listen_metrics" if is_loopback(settings.listen_metrics.host) else ""


def is_public(settings: ServerSettings) -> bool:
    """Return whether clients on other machines can reach an API."""
    addresses = (settings.listen_http, *map(settings.value, client_keys(settings)))
    return any(each and not is_loopback(each.host) for each in addresses)


def includes(listening: str, host: str) -> bool:
    """Return whether a listener on the host `listening` also takes the connections to `host`."""
    return listening in (host, "::" if ":" in host else "0.0.0.0")  # noqa: S104 - compared, not listened on


def dialable(address: str) -> str:
    """Return host:port to give to others: a wildcard becomes localhost, which is where connecting to it leads.

    The machine's name would be wrong in a container whose port is published on the host.
    """
    parsed = parse_address(address)
    return f"localhost:{parsed.port}" if parsed is not None and is_wildcard(parsed.host) else address


def announced(address: Address) -> str:
    """Return a gateway's address for operators to read. A wildcard becomes the machine's name, which nobody dials."""
    return str(Address(socket.gethostname(), address.port) if is_wildcard(address.host) else address)


def wildcard_warnings(settings: ServerSettings) -> list[str]:
    """Return a warning for each address that would be given to others but is a wildcard."""
    given = [("`advertise`", settings.advertise or (None if settings.members else settings.listen))]
    given += [(f"`client` of member {each.node}", each.client) for each in settings.members]
    given += [(f"`peer` of member {each.node}", each.peer) for each in settings.members]
    return [
        f"others cannot connect to {address}, so they are given localhost, which works only on this machine: set "
        f"{key} to an address that they can reach"
        for key, address in given
        if address is not None and is_wildcard(address.host)
    ]


class Reached(NamedTuple):
    """A node's client and peer address as host:port; empty if it advertises none."""

    client: str = ""
    peer: str = ""


def reached_at(settings: ServerSettings) -> Reached:
    """Return the addresses that this node advertises.

    A bootstrap member uses its entry in `members`, with the port that it listens on if the host is the same. A node
    that joined uses its listen addresses, because its entry may be its predecessor's. Only an entry that `advertise`
    confirms stands in for a wildcard. Port 0 and wildcard hosts are never advertised.
    """
    own = next((each for each in settings.members if each.node == settings.node), None)
    if own and settings.joins and not (own.client == settings.advertise and is_wildcard(settings.listen_peers.host)):
        own = None
    client = settings.advertise or _place(own.client if own else None, settings.listen)
    peer = _place(own.peer if own else None, settings.listen_peers)
    return Reached(_text(client), _text(peer))


def _place(own: Address | None, listening: Address) -> Address:
    return listening if own is None or own.host == listening.host else own


def _text(address: Address) -> str:
    return "" if is_wildcard(address.host) or address.port == 0 else str(address)


def plausible_addresses(
    advertised: Reached, others: Collection[str], *, loopback: bool
) -> tuple[Address, Address] | None:
    """Return the client and peer address that a node advertised, or None if they are not plausible.

    `others` are the lowercase names and hosts of the other nodes: a node may share an IP address with one, but not take
    its name. `loopback` says whether loopback addresses are acceptable.
    """
    client, peer = parse_address(advertised.client), parse_address(advertised.peer)
    if client is None or peer is None:
        return None
    for address in (client, peer):
        if not address.port or is_wildcard(address.host) or (is_loopback(address.host) and not loopback):
            return None
        if is_ip(address.host) or is_loopback(address.host):
            continue
        if not is_host_name(address.host) or address.host.lower().rstrip(".") in others:
            return None
    return client, peer
