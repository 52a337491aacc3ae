"""What listeners share: checking their address and explaining a failure, and their TLS."""

import asyncio
import errno
import socket
import ssl
from collections.abc import Iterable
from typing import Any

from tallymq.proto.broker_logic.validation import PRINCIPAL_BYTES_MAX, check_text
from tallymq.service.auth.revocation import validity_ms
from tallymq.service.config.settings import Address, ServerSettings, SettingsError
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.identity.authenticator import Caller


class StartFailedError(Exception):
    """The node cannot start, and nothing is left running. The text is one sentence for the operator."""


async def refuse_taken_port(listen: Address, key: str = "listen") -> Exception | None:
    """Raise if the port is in use or forbidden. gRPC would print its own lines and not give the reason.

    Returns any other error, such as an unknown host, because gRPC may still be able to listen there. Raises
    StartFailedError or SettingsError.
    """
    try:
        listener = await asyncio.get_running_loop().create_server(asyncio.Protocol, listen.host, listen.port)
    except (OSError, UnicodeError) as error:
        if getattr(error, "errno", None) in (errno.EADDRINUSE, errno.EACCES):
            raise listen_failure(key, listen, error) from None
        return error
    listener.close()
    await listener.wait_closed()
    return None


async def refuse_unusable_address(listen: Address, key: str) -> None:
    """Raise StartFailedError or SettingsError unless this process can listen on the address."""
    if problem := await refuse_taken_port(listen, key):
        raise listen_failure(key, listen, problem)


def check_hosts(settings: ServerSettings, keys: Iterable[str]) -> list[str]:
    """Check the hosts that these settings listen on, and return warnings. A start finds the same by binding.

    An address that this machine lacks is only a warning, because at boot it may come later. Raises SettingsError if a
    name does not resolve.
    """
    warnings = []
    for key in keys:
        address = settings.value(key)
        try:
            found = socket.getaddrinfo(address.host, 0, type=socket.SOCK_DGRAM)
        except (OSError, UnicodeError) as error:
            raise SettingsError(f"{key} is {address}, and the host name does not resolve: {error}") from None
        if not any(_is_local(family, place) for family, _, _, _, place in found):
            warnings.append(f"{key} is {address}, but this machine has no such address: a start fails until it has")
    return warnings


def _is_local(family: socket.AddressFamily, place: tuple[Any, ...]) -> bool:
    """Return whether this machine has an address. The probe uses UDP, and so takes no port from a starting server."""
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind(place)
    except OSError:
        return False
    return True


def listen_failure(key: str, address: Address, error: Exception | None) -> StartFailedError | SettingsError:
    """Return a SettingsError if the address is wrong, a StartFailedError if a later attempt may succeed."""
    code = getattr(error, "errno", None)
    failure: type[StartFailedError | SettingsError] = SettingsError
    if isinstance(error, socket.gaierror | UnicodeError):
        cause = f"the host name does not resolve ({error})"
        failure = StartFailedError if code == socket.EAI_AGAIN else SettingsError
    elif code == errno.EACCES:
        cause = "this user may not use the port"
    elif error is not None and code in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT, None):
        cause = "this machine has no such address"
    else:
        cause = "the port is in use" if code in (errno.EADDRINUSE, None) else str(error)
        failure = StartFailedError
    return failure(f"cannot listen on {address}: {cause}; choose another with --{key.replace('_', '-')}")


def tls_context(settings: ServerSettings, *, for_api: bool) -> ssl.SSLContext | None:
    """Return the TLS context of a listener, or None if the node has no certificate for clients."""
    if settings.server_certificate is None:
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(settings.server_certificate, settings.server_key, password=lambda: "")
    if for_api and settings.client_certificate_required:
        # A certificate that is presented must be valid. `Guard` demands one, so health checks work without.
        context.load_verify_locations(settings.client_ca)
        context.verify_mode = ssl.CERT_OPTIONAL
    return context


def certified_caller(source: str, tls: ssl.SSLObject | None) -> Caller:
    """Return the caller on a connection that must have a client certificate. Raises Refused."""
    certificate: Any = tls and tls.getpeercert()
    if tls is None or not certificate:
        raise Refused(
            Error.CERTIFICATE_REQUIRED,
            message="This server requires a client certificate, and the client presented none.",
            hint="Present a certificate of `client_ca`, as in `curl --cert FILE --key FILE`.",
        )
    names = (value for part in certificate.get("subject", ()) for key, value in part if key == "commonName")
    name = next(names, "")
    check_text(name, 0, PRINCIPAL_BYTES_MAX, "the common name of the client's certificate")
    return Caller(source, True, name, *validity_ms(tls.getpeercert(binary_form=True) or b""))
