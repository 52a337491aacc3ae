"""The calls of a joining node, which authenticates the cluster before it sends the token's secret.

The node knows only the CA fingerprint in its token. It first fetches the CA certificate from an unauthenticated server
and accepts it only if the fingerprint matches. It then sends the secret only over connections whose server certificate
was issued by that CA for the dialled host.

If clients are served without TLS, the same check keeps a token from being sent to another cluster or spent when
mistyped, but it authenticates nothing: an attacker on the path can read the secret or present the public CA
certificate.
"""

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
from tallymq.proto.refusals import Error
from tallymq.service.auth.authority import find_pinned
from tallymq.service.auth.tokens import Token
from tallymq.service.config.settings import Address
from tallymq.service.fronts.grpc.status import DETAILS_KEY

ASK_S_MAX = 60.0
"""How long to retry. Elections and node restarts are over by then."""
ASK_AGAIN_S_MAX = 5.0
"""How long a joined node tries to confirm its membership. Short, because the cluster may be down and need this node."""
CALL_S = 15.0
CONNECT_S = 5.0
PAUSE_S = 0.5
HOPS_MAX = 3
CHANNEL_OPTIONS = (("grpc.enable_http_proxy", 0), ("grpc.address_http_proxy", ""))
"""Connect directly, as peers do. The first option overrides http_proxy, https_proxy and grpc_proxy, the second
GRPC_ADDRESS_HTTP_PROXY."""


class JoinFailed(Exception):
    """The node has not joined. The message tells the operator why and what to do; `error_name` is the error's name."""

    def __init__(self, message: str, error_name: str = "") -> None:
        super().__init__(message)
        self.error_name = error_name


class _Retry(Exception):
    def __init__(self, why: str, leader_address: str = "") -> None:
        super().__init__(why)
        self.leader_address = leader_address


@dataclass(frozen=True)
class ClientFiles:
    """Optional PEM files for calling the cluster before this node has its own certificate."""

    ca: Path | None = None
    certificate: Path | None = None
    key: Path | None = None


def ask(
    addresses: tuple[Address, ...], token: Token, files: ClientFiles, request: admin_pb2.JoinRequest
) -> admin_pb2.JoinReply:
    """Send a join request, retrying across nodes until one answers it. Raises JoinFailed."""
    deadline = time.monotonic() + ASK_S_MAX
    while True:
        try:
            return _try_each(addresses, lambda address: _ask_one(address, token, files, request))
        except _Retry as failure:
            if time.monotonic() + PAUSE_S > deadline:
                raise JoinFailed(f"no node admitted this one: {failure}") from None
        threading.Event().wait(PAUSE_S)


def confirm_membership(
    addresses: tuple[Address, ...], token: Token, files: ClientFiles, request: admin_pb2.JoinRequest
) -> None:
    """Raise JoinFailed if the cluster reports that this node is no longer a member.

    Without an answer, assume that it still is: a node must be able to start while the others are down.
    """
    end_s = time.monotonic() + ASK_AGAIN_S_MAX
    try:
        _try_each(addresses, lambda address: _ask_one(address, token, files, request, end_s))
    except _Retry:
        return
    except JoinFailed as failure:
        if failure.error_name == Error.MEMBERSHIP_ENDED:
            raise


def _try_each(addresses: tuple[Address, ...], ask_one: Callable[[str], admin_pb2.JoinReply]) -> admin_pb2.JoinReply:
    """Try each address once, following redirects to the leader."""
    to_ask, asked, last = [str(address) for address in addresses], set[str](), _Retry("no address was tried")
    while to_ask and len(asked) < len(addresses) + HOPS_MAX:
        address = to_ask.pop(0)
        asked.add(address)
        try:
            return ask_one(address)
        except _Retry as failure:
            last = failure
            if failure.leader_address and failure.leader_address not in asked:
                to_ask.insert(0, failure.leader_address)
    raise last


def _ask_one(
    address: str, token: Token, files: ClientFiles, request: admin_pb2.JoinRequest, end_s: float = math.inf
) -> admin_pb2.JoinReply:
    with _channel(address, _credentials(address, token, files, end_s)) as channel:
        if token.authority:
            # Check even with --tls-ca or without TLS: a reply from another CA would be rejected only after the token is
            # spent.
            _authority_at(address, channel, token, end_s)
        try:
            return admin_pb2_grpc.AdminStub(channel).Join(request, timeout=_timeout_s(end_s))
        except grpc.RpcError as error:
            raise _failure(address, error) from None


def _timeout_s(end_s: float) -> float:
    """Return the timeout of the next call, given an overall deadline `end_s` on the monotonic clock."""
    left_s = end_s - time.monotonic()
    if left_s <= 0:
        raise _Retry("timed out")
    return min(CALL_S, left_s)


def _credentials(address: str, token: Token, files: ClientFiles, end_s: float) -> grpc.ChannelCredentials | None:
    """Return the credentials that authenticate the cluster, or None if it serves clients without TLS."""
    if files.ca is not None:
        return _trusting(files.ca.read_bytes(), files)
    if not token.is_tls:
        return None
    return _trusting(_pinned_authority(address, token, files, end_s), files)


def _trusting(roots: bytes, files: ClientFiles) -> grpc.ChannelCredentials:
    if files.certificate is None or files.key is None:
        return grpc.ssl_channel_credentials(roots)
    return grpc.ssl_channel_credentials(roots, files.key.read_bytes(), files.certificate.read_bytes())


def _pinned_authority(address: str, token: Token, files: ClientFiles, end_s: float) -> bytes:
    """Fetch the CA certificate that the token pins from the unauthenticated server at `address`, as PEM."""
    host, _, port = address.rpartition(":")
    try:
        presented = ssl.get_server_certificate((host.strip("[]"), int(port)), timeout=min(CONNECT_S, _timeout_s(end_s)))
    except ssl.SSLError:
        raise JoinFailed(f"{address} does not use TLS, but the token is for a cluster that does") from None
    except OSError as error:
        raise _Retry(f"{address}: {error}") from None
    # The server is not authenticated yet, so ask it only for the public CA certificate.
    with _channel(address, _trusting(presented.encode(), files)) as channel:
        return _authority_at(address, channel, token, end_s)


def _authority_at(address: str, channel: grpc.Channel, token: Token, end_s: float) -> bytes:
    """Fetch the CA certificate that the token pins, as PEM. Raises JoinFailed if the server has another CA."""
    try:
        stub = admin_pb2_grpc.AdminStub(channel)
        found = stub.GetAuthority(admin_pb2.GetAuthorityRequest(), timeout=_timeout_s(end_s)).authority
    except grpc.RpcError as error:
        raise _failure(address, error) from None
    authority = find_pinned(found.encode(), token.authority)
    if authority is None:
        raise JoinFailed(f"{address} is not in the token's cluster: it has another authority; the token was not sent")
    return authority.public_bytes(Encoding.PEM)


def _channel(address: str, credentials: grpc.ChannelCredentials | None) -> grpc.Channel:
    if credentials is None:
        return grpc.insecure_channel(address, CHANNEL_OPTIONS)
    return grpc.secure_channel(address, credentials, CHANNEL_OPTIONS)


def _failure(address: str, error: grpc.RpcError) -> Exception:
    """Map a failed call to `_Retry` or `JoinFailed`."""
    info = _error_info(error)
    if info is not None:
        message = f"{error.details()} {info.metadata['hint']}".strip()
        if info.metadata["retryable"] == "true":
            return _Retry(f"{address}: {message}", info.metadata["leader_address"])
        return JoinFailed(message, info.reason)
    if error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
        return _Retry(f"{address}: {error.details()}")
    if error.code() is grpc.StatusCode.UNIMPLEMENTED:
        return JoinFailed(f"{address} runs a version of TallyMQ that does not support joining")
    return JoinFailed(f"{address} answered {error.code().name}: {error.details()}")


def _error_info(error: grpc.RpcError) -> ErrorInfo | None:
    """Return the ErrorInfo of a failed call, if it has one."""
    encoded = [item.value for item in error.trailing_metadata() or () if item.key == DETAILS_KEY]
    return decode_details(encoded[0]) if encoded else None


def decode_details(encoded: bytes) -> ErrorInfo | None:
    """Return the ErrorInfo in encoded status details, or None if it is missing or malformed."""
    info = ErrorInfo()
    try:
        details = Status.FromString(encoded).details
        return info if details and details[0].Unpack(info) else None
    except DecodeError:
        return None
