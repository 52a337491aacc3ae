"""The client's TLS context, which follows the renewal of its files."""

import contextlib
import logging
import re
import ssl
import time
from datetime import UTC, datetime
from pathlib import Path

from tallymq.exceptions import ConfigurationError
from tallymq.types import Tls

RENEWAL_S = 2.0
"""How long after a file has changed a new client waits for the rest of the renewal."""
RETRY_S = 0.01

_PEM = re.compile(r"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)
_TIME = rb"(?:\x17\x0d\d{12}Z|\x18\x0f\d{14}Z)"
_VALIDITY = re.compile(rb"\x30[\x1e\x20\x22]" + _TIME + rb"\x17\x0d(\d{12})Z")
"""A certificate's period in DER (RFC 5280, 4.1.2.5), if it ends before 2050. `ssl` reads only a peer's."""

log = logging.getLogger("tallymq")


class Credentials:
    """The TLS context, reloaded when its files change, because certificates are renewed while programs run."""

    def __init__(self, tls: Tls) -> None:
        self._tls = tls
        self._paths = [Path(each) for each in (tls.ca, tls.certificate, tls.key) if each is not None]
        self._content: list[bytes] = []
        # Read the files before building the context, so that a renewal in between is detected later. ssl_context()
        # reports unreadable files.
        with contextlib.suppress(OSError):
            self._content = self._read()
        self._context = self._first_context()

    def context(self) -> ssl.SSLContext:
        """Return the current context. Keep the previous one if the files are unusable, as they are in mid-write."""
        try:
            content = self._read()
            if content != self._content:
                self._context = ssl_context(self._tls)
                self._content = content
        except (OSError, ConfigurationError) as error:
            log.warning("The TLS files cannot be used now; connections use their previous contents: %s", error)
        return self._context

    def expiry_problem(self) -> str:
        """Return that the client's certificate has expired, or "" if it has not or there is none."""
        try:
            # The first certificate of a chain is the client's own.
            pem = self._tls.certificate and _PEM.search(Path(self._tls.certificate).read_text("latin-1"))
            period = _VALIDITY.search(ssl.PEM_cert_to_DER_cert(pem[0])) if pem else None
            end = period and datetime.strptime(f"20{period[1].decode()}Z", "%Y%m%d%H%M%S%z")
        except OSError, ValueError:
            return ""
        if end is None or end > datetime.now(UTC):
            return ""
        return f"the client certificate {self._tls.certificate} has expired, at {end:%Y-%m-%d %H:%M:%S} UTC"

    def _first_context(self) -> ssl.SSLContext:
        """Wait out a renewal, which replaces the key and the certificate one after the other. Blocks."""
        deadline = time.monotonic() + RENEWAL_S
        while True:
            try:
                return ssl_context(self._tls)
            except ConfigurationError:
                if time.monotonic() > deadline or not self._has_just_changed():
                    raise
            time.sleep(RETRY_S)

    def _has_just_changed(self) -> bool:
        try:
            return time.time() - max(path.stat().st_mtime for path in self._paths) < RENEWAL_S
        except OSError:
            return False

    def _read(self) -> list[bytes]:
        return [path.read_bytes() for path in self._paths]


def ssl_context(tls: Tls) -> ssl.SSLContext:
    """Build the TLS context. Raises ConfigurationError if a file cannot be used."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(["h2"])
    try:
        context.load_verify_locations(cafile=str(tls.ca))
        if tls.certificate is not None:
            context.load_cert_chain(str(tls.certificate), None if tls.key is None else str(tls.key))
    except OSError as error:
        raise ConfigurationError(f"The TLS files cannot be used: {error}.", hint="Give paths of PEM files.") from error
    return context
