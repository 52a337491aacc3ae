"""Client connections to test nodes, with mutual TLS or in plaintext."""

import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc

from tallymq import Tls

Options = Sequence[tuple[str, Any]]


@dataclass(frozen=True)
class Certificates:
    """A certificate's name and the folder that `tallymq certs` created."""

    folder: Path
    name: str

    @property
    def ca(self) -> Path:
        """The CA certificate that verifies the nodes."""
        return self.folder / "ca.pem"

    @property
    def certificate(self) -> Path:
        """The certificate to present."""
        return self.folder / f"{self.name}.pem"

    @property
    def key(self) -> Path:
        """The certificate's private key."""
        return self.folder / f"{self.name}-key.pem"

    @property
    def tls(self) -> Tls:
        """The TLS settings for the SDK."""
        return Tls(self.ca, self.certificate, self.key)

    @property
    def words(self) -> list[str]:
        """The TLS flags for the CLI."""
        return ["--tls-ca", str(self.ca), "--tls-cert", str(self.certificate), "--tls-key", str(self.key)]

    def context(self) -> ssl.SSLContext:
        """Return an SSL context for HTTPS."""
        return ssl.create_default_context(cafile=str(self.ca))

    def credentials(self) -> grpc.ChannelCredentials:
        """Return credentials for gRPC."""
        files = (self.ca, self.key, self.certificate)
        return grpc.ssl_channel_credentials(*[path.read_bytes() for path in files])


def channel(address: str, certificates: Certificates | None, options: Options = ()) -> grpc.Channel:
    """A channel to a node."""
    if certificates is None:
        return grpc.insecure_channel(address, options=options)
    return grpc.secure_channel(address, certificates.credentials(), options=options)


def channel_of_loop(address: str, certificates: Certificates | None, options: Options = ()) -> grpc.aio.Channel:
    """Open an asyncio channel to a node."""
    if certificates is None:
        return grpc.aio.insecure_channel(address, options=options)
    return grpc.aio.secure_channel(address, certificates.credentials(), options=options)


def parse(text: str) -> Certificates | None:
    """Parse a FOLDER/NAME argument. Empty text means no TLS."""
    return Certificates(Path(text).parent, Path(text).name) if text else None
