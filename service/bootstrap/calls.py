"""How a machine that joins speaks with the cluster: it knows whom it speaks with before it tells the secret.

Nothing is known of the cluster but the fingerprint in the token. So the certificate of its authority is asked for
first, of whoever answers, and is believed only if it has that fingerprint; the secret goes over connections alone whose
other end shows a certificate of that authority, for the host that was dialled. Where clients are served without TLS
the same question keeps the secret from another cluster and a mistyped token from being spent, but proves nothing:
whoever is on the way can read the secret, or show the certificate, which is public.
"""

from __future__ import annotations

import math
import ssl
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import grpc
from cryptography.hazmat.primitives.serialization import Encoding
from google.protobuf.message import DecodeError
from google.rpc.error_details_pb2 import ErrorInfo
from google.rpc.status_pb2 import Status

from tallymq.proto import admin_pb2, admin_pb2_grpc
from tallymq.service.auth.authority import find_pinned
from tallymq.service.auth.tokens import Token
from tallymq.service.config.settings import Address
from tallymq.service.fronts.grpc.status import DETAILS_KEY

ASK_S_MAX = 60.0
"""How long to try: elections, and nodes that restart, are over by then."""
ASK_AGAIN_S_MAX = 5.0
"""How long a machine that has joined asks whether it is still a node: the cluster may be down, and wait for it."""
CALL_S = 15.0
CONNECT_S = 5.0
PAUSE_S = 0.5
HOPS_MAX = 3
CHANNEL_OPTIONS = (("grpc.enable_http_proxy", 0), ("grpc.address_http_proxy", ""))
"""Connect directly, as peers do. The first option overrides http_proxy, https_proxy and grpc_proxy, the second
GRPC_ADDRESS_HTTP_PROXY."""


class JoinFailed(Exception):
    """The machine has not joined; the text is one sentence for a person, and what to do."""

    def __init__(self, sentence: str, refusal: str = "") -> None:
        super().__init__(sentence)
        self.refusal = refusal


class _TryElsewhere(Exception):
    def __init__(self, why: str, leader_address: str = "") -> None:
        super().__init__(why)
        self.leader_address = leader_address


@dataclass(frozen=True)
class ClientFiles:
    """PEM files for speaking with the cluster before this machine has any of its own; each may be missing."""

    ca: Path | None = None
    certificate: Path | None = None
    key: Path | None = None


def ask(
    addresses: tuple[Address, ...], token: Token, files: ClientFiles, request: admin_pb2.JoinRequest
) -> admin_pb2.JoinReply:
    """Return what the cluster answers, of whichever node can; raises JoinFailed."""
    deadline = time.monotonic() + ASK_S_MAX
    while True:
        try:
            return _round(addresses, lambda address: _ask_one(address, token, files, request))
        except _TryElsewhere as failure:
            if time.monotonic() + PAUSE_S > deadline:
                raise JoinFailed(f"no node let this machine in: {failure}") from None
        threading.Event().wait(PAUSE_S)


def check_still_a_node(
    addresses: tuple[Address, ...], token: Token, files: ClientFiles, request: admin_pb2.JoinRequest
) -> None:
    """Raise JoinFailed where the cluster says that a machine that joined is its node no more.

    Where nobody can say, it is as if it was: a node must be able to start while the others do not run.
    """
    end_s = time.monotonic() + ASK_AGAIN_S_MAX
    try:
        _round(addresses, lambda address: _ask_one(address, token, files, request, end_s))
    except _TryElsewhere:
        return
    except JoinFailed as failure:
        if failure.refusal == "MEMBERSHIP_ENDED":
            raise


def _round(addresses: tuple[Address, ...], ask_one: Callable[[str], admin_pb2.JoinReply]) -> admin_pb2.JoinReply:
    """Ask each node once, and whom they name as the leader."""
    to_ask, asked, last = [str(address) for address in addresses], set[str](), _TryElsewhere("nobody was asked")
    while to_ask and len(asked) < len(addresses) + HOPS_MAX:
        address = to_ask.pop(0)
        asked.add(address)
        try:
            return ask_one(address)
        except _TryElsewhere as failure:
            last = failure
            if failure.leader_address and failure.leader_address not in asked:
                to_ask.insert(0, failure.leader_address)
    raise last


def _ask_one(
    address: str, token: Token, files: ClientFiles, request: admin_pb2.JoinRequest, end_s: float = math.inf
) -> admin_pb2.JoinReply:
    with _channel(address, _credentials(address, token, files, end_s)) as channel:
        if token.authority:
            # However the connection is trusted: an answer of another authority is refused when the token is spent.
            _authority_at(address, channel, token, end_s)
        try:
            return admin_pb2_grpc.AdminStub(channel).Join(request, timeout=_timeout_s(end_s))
        except grpc.RpcError as error:
            raise _failure(address, error) from None


def _timeout_s(end_s: float) -> float:
    """Return how long the next question may take, where all are to be answered by `end_s` of the monotonic clock."""
    left_s = end_s - time.monotonic()
    if left_s <= 0:
        raise _TryElsewhere("there is no more time")
    return min(CALL_S, left_s)


def _credentials(address: str, token: Token, files: ClientFiles, end_s: float) -> grpc.ChannelCredentials | None:
    """Return by what the cluster is known, None where clients are served without TLS."""
    if files.ca is not None:
        return _trusting(files.ca.read_bytes(), files)
    if not token.is_tls:
        return None
    return _trusting(_pinned_authority(address, token, files, end_s), files)


def _trusting(roots: bytes, files: ClientFiles) -> grpc.ChannelCredentials:
    own = files.certificate is not None and files.key is not None
    certificate = files.certificate.read_bytes() if own and files.certificate else None
    key = files.key.read_bytes() if own and files.key else None
    return grpc.ssl_channel_credentials(roots, key, certificate)


def _pinned_authority(address: str, token: Token, files: ClientFiles, end_s: float) -> bytes:
    """Return the certificate of the authority that the token names, PEM, as whoever answers at `address` has it."""
    host, _, port = address.rpartition(":")
    try:
        shown = ssl.get_server_certificate((host.strip("[]"), int(port)), timeout=min(CONNECT_S, _timeout_s(end_s)))
    except ssl.SSLError:
        raise JoinFailed(f"{address} does not speak TLS, and the token says that the cluster does") from None
    except OSError as error:
        raise _TryElsewhere(f"{address}: {error}") from None
    # Whoever it is, it is asked nothing but what everybody may know.
    with _channel(address, _trusting(shown.encode(), files)) as channel:
        return _authority_at(address, channel, token, end_s)


def _authority_at(address: str, channel: grpc.Channel, token: Token, end_s: float) -> bytes:
    """Ask for the authority that the token names, and return its certificate, PEM; raises JoinFailed for another."""
    try:
        stub = admin_pb2_grpc.AdminStub(channel)
        found = stub.GetAuthority(admin_pb2.GetAuthorityRequest(), timeout=_timeout_s(end_s)).authority
    except grpc.RpcError as error:
        raise _failure(address, error) from None
    authority = find_pinned(found.encode(), token.authority)
    if authority is None:
        raise JoinFailed(
            f"{address} is not of the cluster that the token is for: it has another authority; the token was not sent"
        )
    return authority.public_bytes(Encoding.PEM)


def _channel(address: str, credentials: grpc.ChannelCredentials | None) -> grpc.Channel:
    if credentials is None:
        return grpc.insecure_channel(address, CHANNEL_OPTIONS)
    return grpc.secure_channel(address, credentials, CHANNEL_OPTIONS)


def _failure(address: str, error: grpc.RpcError) -> Exception:
    """Return what a failed call means: to be tried elsewhere, or the end."""
    info = _error_info(error)
    if info is not None:
        sentence = f"{error.details()} {info.metadata['hint']}".strip()
        if info.metadata["retryable"] == "true":
            return _TryElsewhere(f"{address}: {sentence}", info.metadata["leader_address"])
        return JoinFailed(sentence, info.reason)
    if error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
        return _TryElsewhere(f"{address}: {error.details()}")
    if error.code() is grpc.StatusCode.UNIMPLEMENTED:
        return JoinFailed(f"{address} runs a version of TallyMQ that lets no machine in")
    return JoinFailed(f"{address} answered {error.code().name}: {error.details()}")


def _error_info(error: grpc.RpcError) -> ErrorInfo | None:
    """Return what the status carries of our own."""
    encoded = [item.value for item in error.trailing_metadata() or () if item.key == DETAILS_KEY]
    return decode_details(encoded[0]) if encoded else None


def decode_details(encoded: bytes) -> ErrorInfo | None:
    """Return what is our own in the details of a status; None where nothing is, or nothing that can be read."""
    info = ErrorInfo()
    try:
        details = Status.FromString(encoded).details
        return info if details and details[0].Unpack(info) else None
    except DecodeError:
        return None
