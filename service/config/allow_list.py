"""The setting `webhook_targets`: which hosts a webhook may name, and to which addresses it may connect."""

import re
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import NamedTuple

_ENTRY = re.compile(r"(?:(https?)://)?(?:\[(.+)\]|([^:]+?))(?::([0-9]{1,5}))?/?")
_NAME = re.compile(r"\*|(\*\.)?([a-z0-9_-]+\.)*[a-z_][a-z0-9_-]*")
_PORTS = {"http": 80, "https": 443}
_GLOBAL_UNICAST = IPv6Network("2000::/3")


class _Entry(NamedTuple):
    name: str
    networks: tuple[IPv4Network | IPv6Network, ...]
    port: int
    """0 for any."""


class AllowList:
    """Entries are names, `*.DOMAIN`, `*`, addresses and networks, each with an optional port. Raises ValueError.

    The owner of a name can point it anywhere, so a name admits only public addresses. Others must be listed too.
    """

    def __init__(self, entries: Iterable[str]) -> None:
        self._entries = [_parse(each) for each in entries]

    def allows_host(self, host: str, port: int) -> bool:
        """Return whether a URL may have this host. Nothing is resolved."""
        if address := _address(host):
            return self._lists(address, port)
        name = host.removesuffix(".")
        patterns = [each.name for each in self._entries if each.name and each.port in (0, port)]
        return any(name.endswith(each[1:]) if each[0] == "*" else name == each for each in patterns)

    def allows_connection(self, host: str, resolved: str, port: int) -> bool:
        """Return whether a request for `host` may go to the address that it resolved to."""
        address = _address(resolved)
        if address is None or not self.allows_host(host, port):
            return False
        return is_public(address) or self._lists(address, port)

    def _lists(self, address: IPv4Address | IPv6Address, port: int) -> bool:
        return any(address in network for each in self._entries if each.port in (0, port) for network in each.networks)


def is_public(address: IPv4Address | IPv6Address) -> bool:
    """Return whether an address is a host on the internet. NAT64, 6to4 and Teredo could lead to a private one."""
    if isinstance(address, IPv6Address) and (address not in _GLOBAL_UNICAST or address.sixtofour or address.teredo):
        return False
    return address.is_global and not address.is_multicast


def _address(text: str) -> IPv4Address | IPv6Address | None:
    try:
        address = ip_address(text)
    except ValueError:
        return None
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


def _parse(text: str) -> _Entry:
    host, port = text.lower(), 0
    # An IPv6 address without brackets does not match, and has no port.
    if found := _ENTRY.fullmatch(host):
        host, port = (found[2] or found[3]).removesuffix("."), int(found[4] or _PORTS.get(found[1], 0))
        if found[4] and not 1 <= port <= 65_535:
            raise ValueError(f"the port of {text!r} is not between 1 and 65,535")
    if host == "localhost":
        return _Entry(host, (ip_network("127.0.0.1"), ip_network("::1")), port)
    if _NAME.fullmatch(host):
        return _Entry(host, (), port)
    try:
        return _Entry("", (ip_network(host),), port)
    except ValueError:
        raise ValueError(f"{text!r} is none of these; leave out any path, and a network's host bits") from None
