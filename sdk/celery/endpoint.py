"""Reads the address, the TLS files and the credential from kombu's connection arguments, and warns of the rest."""

import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qsl, unquote

from kombu import Connection

from tallymq._base.kombu import SCHEME
from tallymq.celery.notices import SEND_AT_ONCE, no_effect
from tallymq.client import Tally
from tallymq.exceptions import ConfigurationError
from tallymq.proto.credentials import ACCESS_KEY, JWT
from tallymq.types import Tls

_PREFIX = f"{SCHEME}://"
_VERIFYING = (ssl.CERT_REQUIRED, "required", "CERT_REQUIRED", True, "true")
_UNUSED: tuple[tuple[str, str, list[object], str], ...] = (
    ("virtual_host", "broker_vhost", ["/"], 'the transport option "namespace" separates projects'),
    ("login_method", "broker_login_method", [], "the client presents its certificate and its credential"),
    ("heartbeat", "broker_heartbeat", [120], 'the client has its own keepalive; see the transport option "lease_s"'),
    ("_failover_strategy", "broker_failover_strategy", ["round-robin"], "the client follows the leaders"),
    ("credential_provider", "credential_provider", [], "TALLYMQ_CREDENTIAL_FILE names a credential that may change"),
    ("insist", "insist", [], "the client follows the leaders"),
)
"""The attribute of a connection, its setting, its defaults, and why it is not used."""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """Where and how to connect."""

    url: str
    tls: Tls | None
    credential: str | None = field(repr=False)

    def require_match(self, client: Tally) -> None:
        """Raise ConfigurationError unless the application's own client connects as Celery's settings demand."""
        settings = client.settings
        if set(settings.addresses).isdisjoint(Tally(self.url, credential="").settings.addresses):
            addresses = ", ".join(settings.addresses)
            raise ConfigurationError(
                f"broker_url is {self.url}, but the client of broker_transport_options connects to {addresses}.",
                hint='Give both the same URL. With Django, the client\'s is settings.TALLYMQ["URL"]. ' + SEND_AT_ONCE,
            )
        if self.tls is not None and settings.tls is None and settings.transport.has_nodes:
            raise ConfigurationError(
                "broker_use_ssl or broker_url demands TLS, but the client of broker_transport_options has none.",
                hint='Give the client tls=. With Django, set settings.TALLYMQ["TLS"].',
            )
        if self.tls not in (None, settings.tls):
            no_effect("broker_use_ssl", "the client of broker_transport_options uses its own TLS files")
        if self.credential not in (None, settings.credential and settings.credential.value):
            no_effect("The password of broker_url or broker_password", "the application's client has its own")


def endpoint_of(connection: Connection) -> Endpoint:
    """Read a connection. Failover URLs become one, since the client fails over itself. Raises ConfigurationError."""
    for attribute, setting, defaults, reason in _UNUSED:
        if (value := getattr(connection, attribute, None)) and value not in defaults:
            no_effect(setting, reason)
    parameters: dict[str, str] = {}
    addresses, login = [], ""
    for given in connection.alt or [connection.hostname or "localhost"]:
        url, own_login = split_login(str(given))
        if "://" in url and not url.strip().startswith(_PREFIX) and not connection.alt:
            return Endpoint(url, None, None)
        location, _, query = url.strip().removeprefix(_PREFIX).partition("?")
        hosts, _, path = location.partition("/")
        if path.strip("/"):
            raise ConfigurationError(
                "broker_url has a virtual host or a database number, which TallyMQ does not have.",
                hint='Write tally://host:port. The transport option "namespace" separates projects.',
            )
        has_own_port = ":" in hosts or not connection.port or connection.alt
        addresses.append(hosts if has_own_port else f"{hosts}:{connection.port}")
        parameters.update(parse_qsl(query))
        login = login or own_login
    return Endpoint(_PREFIX + ",".join(addresses), _tls_of(connection.ssl, parameters), login or _login_of(connection))


def split_login(url: str) -> tuple[str, str]:
    """Return a URL without its user and password, and those as a credential."""
    scheme, separator, rest = url.partition("://")
    login, _, location = rest.rpartition("@")
    return scheme + separator + location, unquote(login).removeprefix(":")


def _login_of(connection: Connection) -> str | None:
    if not (connection.userid or connection.password):
        return None
    for login in (str(connection.password), f"{connection.userid}:{connection.password}"):
        if ACCESS_KEY.fullmatch(login) or JWT.fullmatch(login):
            return login
    no_effect("broker_user with broker_password", "they are neither an access key nor a JWT")
    return None


def _tls_of(setting: object, parameters: dict[str, str]) -> Tls | None:
    """Accept the names of both RabbitMQ's transport and Redis's, which begin with `ssl_`."""
    for name in parameters:
        if not name.startswith("ssl_"):
            raise ConfigurationError(
                f"broker_url has the unknown parameter {name!r}.",
                hint="It takes ssl_ca_certs, ssl_certfile, ssl_keyfile and ssl_cert_reqs.",
            )
    if not setting and not parameters:
        return None
    if setting and not isinstance(setting, int | Mapping):
        raise ConfigurationError(f"broker_use_ssl is True or a dict, not {type(setting).__name__}.")
    merged: dict[str, Any] = {**setting, **parameters} if isinstance(setting, Mapping) else parameters
    given = {name.removeprefix("ssl_"): value for name, value in merged.items() if value is not None}
    if not (ca := given.pop("ca_certs", None) or ssl.get_default_verify_paths().cafile):
        raise ConfigurationError("broker_use_ssl needs ca_certs, since this system has no file of trusted CAs.")
    tls = Tls(ca, given.pop("certfile", None), given.pop("keyfile", None))
    for name, value in given.items():
        if name not in {"cert_reqs", "check_hostname"} or value not in _VERIFYING:
            no_effect(f"broker_use_ssl[{name!r}]", "the client always verifies the certificate and the host's name")
    return tls
