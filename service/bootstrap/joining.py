"""How a machine becomes a node of a running cluster: `tallymqd --join HOST:PORT --token T`.

It makes its key, asks with the token, checks that the answer is of the cluster that the token names, and writes
certificates and settings into its data directory; then it runs as any node. Each step leaves a file, so whoever is
killed on the way is started again with the same command; where the last file lies there is nothing left to do.
"""

from __future__ import annotations

import errno
import socket
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, replace
from importlib.metadata import version
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from tallymq.proto import admin_pb2, certificates
from tallymq.raftlog.storage.data_directory import FORMAT_VERSION, SPREAD_FORMAT_VERSION
from tallymq.service.auth.authority import UNREADABLE, find_pinned, is_issued_by
from tallymq.service.auth.certificates import check_server_certificate
from tallymq.service.auth.tokens import SECRET_BYTES, Token, TokenUnreadable, parse
from tallymq.service.bootstrap.calls import ClientFiles, JoinFailed, ask, check_still_a_node
from tallymq.service.bootstrap.files import DirectoryUnusable, JoiningFiles
from tallymq.service.config.addresses import ANYWHERE
from tallymq.service.config.loading import SettingsError, is_loopback, load, unreadable
from tallymq.service.config.settings import AGREED, SETTINGS, Address, MemberSetting, ServerSettings
from tallymq.service.config.text import trimmed
from tallymq.service.config.values import CLIENT_PORT, SCHEME, BadValue, parse_address, parse_value, read_address

OF_THE_CLUSTER = ("cluster", "members", "joins", "shards", "copies")
"""Settings that the answer brings."""
_BY_KEY = {setting.key: setting for setting in SETTINGS}


@dataclass(frozen=True)
class Wish:
    """What the command line asks for. `options` are keys of settings with their texts; they are kept."""

    addresses: tuple[Address, ...]
    token: Token
    files: ClientFiles
    environment: Mapping[str, str]
    options: Mapping[str, str]


def read_wish(
    join: str, token: str, files: ClientFiles, environment: Mapping[str, str], options: Mapping[str, str]
) -> Wish:
    """Return what a command line asks for; raises SettingsError."""
    try:
        addresses = tuple(read_address(part, CLIENT_PORT) for part in _urls(join))
    except BadValue:
        raise SettingsError(f"option --join {join}: give the address of a node of the cluster, HOST:PORT") from None
    try:
        parsed = parse(trimmed(token))
    except TokenUnreadable as error:
        raise SettingsError(f"option --token: {error}") from None
    if (files.certificate is None) != (files.key is None):
        raise SettingsError("--tls-cert and --tls-key must be given together")
    for option, path in (("--tls-ca", files.ca), ("--tls-cert", files.certificate), ("--tls-key", files.key)):
        if path is not None and (problem := unreadable(path)):
            raise SettingsError(f"option {option}: {problem}")
    _check_client_files(files)
    return Wish(addresses, parsed, files, environment, options)


def _urls(join: str) -> list[str]:
    """Split a list of addresses. In tally://a,b the scheme applies to all of them."""
    parts = [trimmed(part) for part in trimmed(join).removesuffix(",").split(",")]
    scheme = SCHEME if parts[0].lower().startswith(SCHEME) else ""
    return [part if "://" in part else scheme + part for part in parts]


def _check_client_files(files: ClientFiles) -> None:
    """Reject files that are not valid PEM: gRPC would report an unavailable cluster, after a minute of retries."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        if files.ca is not None:
            context.load_verify_locations(files.ca)
    except OSError as error:
        raise SettingsError(f"cannot use --tls-ca {files.ca}: {error}") from None
    try:
        if files.certificate is not None:
            context.load_cert_chain(files.certificate, files.key, password=lambda: "")
    except OSError as error:
        raise SettingsError(f"cannot use --tls-cert {files.certificate} with --tls-key {files.key}: {error}") from None


def check_join(wish: Wish) -> ServerSettings:
    """Return the settings known before joining, without writing or connecting. Raises SettingsError, OSError."""
    settings = _tried(wish)
    files = JoiningFiles(settings.data)
    if files.has_joined:
        _check_same(files, wish.token)
        return load(files.settings, wish.environment, wish.options)
    if files.data.is_dir():
        files.check_is_new()
    return settings


def join(wish: Wish) -> Path:
    """Return the file of settings of the node that this machine is now; raises SettingsError, JoinFailed."""
    settings = _tried(wish)
    files = JoiningFiles(settings.data)
    try:
        with files.held():
            if files.has_joined:
                _check_same(files, wish.token)
                _check_still_a_node(wish, settings, files)
                return files.settings
            _check_ports(settings)
            key = files.load_or_make_key()
            reply = ask(wish.addresses, wish.token, wish.files, _request(settings, wish.token, key))
            _check(reply, wish.token, key)
            files.write_certificates(reply.certificate, reply.authority, reply.client_authority)
            values, members = _settings(reply, files, wish)
            files.write_settings(values, members)
    except DirectoryUnusable as error:
        raise SettingsError(str(error)) from None
    except OSError as error:
        raise JoinFailed(f"{error.filename or settings.data}: {error.strerror}") from None
    return files.settings


def _tried(wish: Wish) -> ServerSettings:
    """Return the settings as far as they are known, so that what is wrong is said before the token is used."""
    given = dict(wish.options) | {"node": wish.token.node}
    of_the_cluster = [setting for setting in SETTINGS if setting.key in OF_THE_CLUSTER]
    told = [f"option {setting.key}" for setting in of_the_cluster if setting.key in wish.options]
    told += [f"variable {setting.variable}" for setting in of_the_cluster if setting.variable in wish.environment]
    if told:
        # Another value than the cluster's would spend the token on a node that every other refuses.
        raise SettingsError(f"{told[0]}: the cluster says it; leave it out with --join")
    if trimmed(wish.options.get("node", wish.token.node)) != wish.token.node:
        raise SettingsError(f"option node: the token is for {wish.token.node}")
    if wish.token.is_tls:
        # Its certificate comes with the answer.
        given["insecure"] = "true"
    settings = load(None, wish.environment, given)
    check_server_certificate(settings)
    if settings.processes > 1:
        raise SettingsError("a token lets one node in: leave out `processes`, and add each node by itself")
    for key in ("advertise" if settings.advertise else "listen", "listen_peers"):
        address = getattr(settings, key)
        if address.host in ANYWHERE or address.port == 0:
            option = "--set advertise=HOST:PORT" if key == "advertise" else f"--{key.replace('_', '-')}"
            raise SettingsError(f"{key} is {address}: say with {option} where others reach this node")
    if not wish.token.authority and not settings.insecure and not is_loopback(settings.listen_peers.host):
        raise SettingsError(
            f"listen_peers is {settings.listen_peers}, beyond loopback, and the nodes of this cluster speak without "
            "TLS: say --insecure"
        )
    return settings


def _check_same(files: JoiningFiles, token: Token) -> None:
    """Refuse a token that is not for the node that this machine became: of another name, or of another cluster."""
    node = files.setting("node")
    if node != token.node:
        raise SettingsError(f"{files.data} is the data directory of {node}, the token is for {token.node}: use another")
    known = files.ca.read_bytes() if files.ca.is_file() else b""
    is_of_it = find_pinned(known, token.authority) is not None if token.authority else not known
    if not is_of_it:
        raise SettingsError(
            f"{files.data} is the data directory of {node} in the cluster {files.setting('cluster')}, the token is of "
            "another cluster: use another --data"
        )


def _check_still_a_node(wish: Wish, settings: ServerSettings, files: JoiningFiles) -> None:
    """Say it where the membership was taken away: the node would run, and be heard by nobody. Raises JoinFailed.

    The secret is not told: a token that was given out since is for a machine with an empty directory.
    """
    asking = replace(wish.token, secret=bytes(SECRET_BYTES))
    request = _request(settings, asking, files.load_or_make_key())
    request.has_joined = True
    try:
        check_still_a_node(wish.addresses, asking, wish.files, request)
    except JoinFailed as failure:
        raise JoinFailed(f"{files.data} is of no use any more: {failure}") from None


def _check_ports(settings: ServerSettings) -> None:
    """Refuse ports that are taken while nothing has been asked for yet."""
    for key in ("listen", "listen_peers", "listen_metrics"):
        address: Address = getattr(settings, key)
        try:
            kind = socket.AF_INET6 if ":" in address.host else socket.AF_INET
            socket.create_server((address.host, address.port), family=kind).close()
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                raise SettingsError(f"{key} is {address}, and the port is in use: choose another") from None
            raise SettingsError(f"{key} is {address}, where this machine cannot listen: {error.strerror}") from None


def _request(settings: ServerSettings, token: Token, key: ec.EllipticCurvePrivateKey) -> admin_pb2.JoinRequest:
    builder = x509.CertificateSigningRequestBuilder().subject_name(certificates.named(token.node))
    return admin_pb2.JoinRequest(
        token=token.text,
        certificate_request=builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM).decode(),
        client_address=str(settings.advertise or settings.listen),
        peer_address=str(settings.listen_peers),
        version=version("tallymq"),
        format_version=FORMAT_VERSION,
        format_version_max=SPREAD_FORMAT_VERSION,
    )


def _check(reply: admin_pb2.JoinReply, token: Token, key: ec.EllipticCurvePrivateKey) -> None:
    """Refuse an answer that is not of the token's cluster, or not for this machine."""
    if not token.authority:
        return
    authority = find_pinned(reply.authority.encode(), token.authority)
    if authority is None:
        raise JoinFailed("the answer is not of the cluster that the token is for: its authority is another one")
    try:
        certificate = x509.load_pem_x509_certificate(reply.certificate.encode())
        is_ours = certificate.public_key() == key.public_key()
        names = certificates.common_names(certificate.subject)
    except UNREADABLE:
        raise JoinFailed("the answer holds no certificate for this machine") from None
    if not is_ours or names != [token.node]:
        raise JoinFailed("the answer holds a certificate that is not for this machine")
    if not is_issued_by(certificate, authority):
        raise JoinFailed("the answer holds a certificate that the cluster's authority did not sign")


def _settings(
    reply: admin_pb2.JoinReply, files: JoiningFiles, wish: Wish
) -> tuple[dict[str, object], list[MemberSetting]]:
    """Return what the file of settings is to hold: what the cluster says, then what the command line says."""
    values: dict[str, object] = {
        "node": reply.node,
        "cluster": reply.cluster,
        "joins": True,
        "shards": reply.shard_count,
    }
    values |= {
        agreed.name: _as_in_file(agreed.name, agreed.value) for agreed in reply.settings if agreed.name in AGREED
    }
    if reply.certificate:
        values |= {"peer_certificate": files.certificate, "peer_key": files.key, "peer_ca": files.ca}
    if reply.certificate and wish.token.is_tls:
        values |= {"server_certificate": files.certificate, "server_key": files.key}
    if reply.client_authority:
        values["client_ca"] = files.client_ca
    values |= {key: _as_in_file(key, text) for key, text in wish.options.items()}
    values["data"] = files.data
    return values, [_member(node) for node in reply.nodes]


def _as_in_file(key: str, text: str) -> object:
    """Return a value as a file of settings has it; whatever is wrong with it is found when the file is read."""
    try:
        value = parse_value(_BY_KEY[key], text)
    except BadValue:
        return text
    if isinstance(value, tuple):
        return ",".join(value)
    if isinstance(value, Path):
        return value.absolute()
    return value if isinstance(value, int) else str(value or "")


def _member(node: admin_pb2.NodeStatus) -> MemberSetting:
    peer, client = parse_address(node.peer_address), parse_address(node.client_address)
    if peer is None or client is None:
        raise JoinFailed(f"the answer does not say where {node.node} is")
    return MemberSetting(node.node, peer, client)
