"""Decides who may use the API: the TLS rules of the gRPC port, and defences against web pages in a browser."""

import hmac
import re
from urllib.parse import quote, unquote

from aiohttp import web

from tallymq.service.config.addresses import is_ip, is_loopback
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.identity.authenticator import Caller, has_proxy_header
from tallymq.service.fronts.listening import certified_caller

SUPERVISOR_HEADER = "X-Tallymq-Supervisor"
"""`SECRET NAME SOURCE SCHEME ISSUED`: the supervisor of `--processes` has already applied the guard to this request."""

CALLER = web.RequestKey("caller", Caller)
"""Where a request that passed the guard holds its caller."""

_HOST = re.compile(r"(?:\[([0-9a-f:.]+)\]|([a-z0-9._-]+?)\.?)(?::[0-9]*)?")


class Guard:
    """Checks the requests of the listener that serves the API. `secret` is that of this node's supervisor, if any."""

    def __init__(self, settings: ServerSettings, secret: str = "") -> None:
        self._needs_tls = settings.server_certificate is not None
        self._needs_certificate = settings.client_certificate_required
        self._secret = secret.encode()
        # Until the operator sets one of these, a proxy for the metrics port must not expose the API too.
        self._is_local_only = settings.listen_http is None and not settings.http_hosts
        own = [settings.listen_http, settings.listen, settings.advertise]
        own += [member.client for member in settings.members if member.node == settings.node]
        self._hosts = {address.host.lower().rstrip(".") for address in own if address} | set(settings.http_hosts)

    def caller_of(self, request: web.Request, *, allows_links: bool = False, any_origin: bool = False) -> Caller:
        """Return what a request and its connection tell about its client. Raises Refused.

        `allows_links` admits a user who follows a link from another site, such as an alert, to a page.
        With `any_origin`, the handler must consider `is_cross_origin` itself.
        """
        # The supervisor passes a proxy's headers on, so they count for its requests too.
        is_proxied = has_proxy_header(request.headers)
        if self._secret and (assertion := request.headers.get(SUPERVISOR_HEADER)):
            secret, name, source, scheme, issued, end, *_ = (*assertion.split(" "), "", "", "", "", "")
            if hmac.compare_digest(secret.encode(errors="replace"), self._secret):
                return Caller(source, scheme == "https", unquote(name), int(issued or 0), int(end or 0), is_proxied)
        self._check_host(request, is_proxied=is_proxied)
        is_link = allows_links and request.method == "GET" and request.headers.get("Sec-Fetch-Dest") == "document"
        if not (is_link or any_origin) and self.is_cross_origin(request):
            raise Refused(Error.CROSS_ORIGIN)
        is_tls = request.get_extra_info("sslcontext") is not None
        if self._needs_tls and not is_tls:
            raise Refused(Error.TLS_REQUIRED)
        if not self._needs_certificate:
            return Caller(request.remote or "", is_tls, is_proxied=is_proxied)
        certified = certified_caller(request.remote or "", request.get_extra_info("ssl_object"))
        return certified._replace(is_proxied=is_proxied)

    def check_page(self, request: web.Request) -> None:
        """Raise Refused unless a request for /metrics or /health uses TLS where it must: beyond loopback."""
        is_plain = self._needs_tls and request.get_extra_info("sslcontext") is None
        if is_plain and not is_loopback(request.get_extra_info("sockname", ("",))[0]):
            raise Refused(Error.TLS_REQUIRED)

    def check_metrics_host(self, request: web.Request) -> None:
        """On a loopback listener: reject DNS rebinding for /metrics, which names topics, groups and tenants."""
        if request.path != "/metrics":
            return
        host = _host_of(request.headers.get("Host", "localhost"))
        if not (is_loopback(host) or is_ip(host) or host in self._hosts):
            hint = "Use an IP address or localhost, also in a proxy's Host header, or add the name to `http_hosts`."
            raise Refused(Error.UNKNOWN_HOST, host, hint=hint)

    def is_cross_origin(self, request: web.Request) -> bool:
        """Return whether a browser sent a request on behalf of another site. Other clients send neither header."""
        site, origin = request.headers.get("Sec-Fetch-Site", "none"), request.headers.get("Origin")
        if site not in ("same-origin", "none"):
            return True
        authority = (origin or "").lower().partition("://")[2]
        if origin is None or authority == request.headers.get("Host", "localhost").lower():
            return False
        # A proxy may have changed Host. The browser knows the address that it used, and no page can set this header.
        # The name must still be one of ours, because such a proxy hides DNS rebinding from `_check_host`.
        return site != "same-origin" or not self._is_known(_host_of(authority))

    def _is_known(self, host: str) -> bool:
        return is_loopback(host) or (not self._is_local_only and (is_ip(host) or host in self._hosts))

    def _check_host(self, request: web.Request, *, is_proxied: bool) -> None:
        """Reject DNS rebinding, in which a web page points its own name at this server. An IP address has no DNS."""
        host = _host_of(request.headers.get("Host", "localhost"))
        if not self._is_known(host):
            raise Refused(Error.UNKNOWN_HOST, host)
        if self._is_local_only and is_proxied:
            raise Refused(Error.UNKNOWN_HOST, "the request came through a proxy")


def supervisor_assertion(secret: str, caller: Caller) -> str:
    """Return the value of `SUPERVISOR_HEADER`."""
    scheme = "https" if caller.is_tls else "http"
    validity = f"{caller.issued_ms} {caller.certificate_end_ms}"
    return f"{secret} {quote(caller.certified_name)} {caller.source} {scheme} {validity}"


def _host_of(authority: str) -> str:
    """Return the name or IP address in HOST or HOST:PORT, or "" if it is malformed."""
    found = _HOST.fullmatch(authority.lower())
    return (found[1] or found[2]) if found else ""
