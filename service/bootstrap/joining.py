"""Joins a running cluster: `tallymqd --join HOST:PORT --token T`.

The node generates a key, redeems the token, verifies that the reply is from the cluster that the token pins, and writes
its certificates and settings to the data directory. Then it starts like any other node. Each step leaves a file, so the
same command resumes an interrupted join, and redeems nothing once the settings file exists.
"""

import errno
import socket
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from tallymq.proto import admin_pb2, certificates
from tallymq.proto.config_text import trimmed
from tallymq.raftlog.storage.data_directory import FORMAT_VERSION, PARTIAL_REPLICATION_FORMAT_VERSION
from tallymq.raftlog.storage.epoch_file import EpochRecord, write_epoch
from tallymq.service.auth.authority import UNREADABLE, find_pinned, is_issued_by
from tallymq.service.auth.certificates import check_server_certificate
from tallymq.service.auth.tokens import SECRET_BYTES, Token, TokenUnreadable, parse
from tallymq.service.bootstrap.calls import ClientFiles, JoinFailed, ask, confirm_membership
from tallymq.service.bootstrap.files import DirectoryUnusable, JoiningFiles
from tallymq.service.config.addresses import ANYWHERE, client_keys, http_keys, is_loopback, reached_at
from tallymq.service.config.loading import SETTINGS, load
from tallymq.service.config.settings import AGREED, Address, MemberSetting, ServerSettings, SettingsError
from tallymq.service.config.values import BadValue, parse_address, parse_value, read_addresses, unreadable
from tallymq.service.version import VERSION
from tallymq.txn.model.types import STATE_MACHINE_VERSION

CLUSTER_SETTINGS = ("cluster", "members", "joins", "shards", "copies")
"""Settings that come from the cluster and cannot be given with --join."""
_BY_KEY = {setting.key: setting for setting in SETTINGS}


@dataclass(frozen=True)
class JoinArguments:
    """The arguments of a join. `options` are settings as text, and are saved in the settings file."""

    addresses: tuple[Address, ...]
    token: Token
    files: ClientFiles
    environment: Mapping[str, str]
    options: Mapping[str, str]


def parse_join_arguments(
    join: str, token: str, files: ClientFiles, environment: Mapping[str, str], options: Mapping[str, str]
) -> JoinArguments:
    """Parse and validate the arguments of a join. Raises SettingsError."""
    try:
        addresses = read_addresses(join)
    except BadValue:
        raise SettingsError(f"option --join {join}: give the address of a node of the cluster, HOST:PORT") from None
    try:
        parsed = parse(trimmed(token))
    except TokenUnreadable as error:
        raise SettingsError(f"option --token: {error}") from None
    check_client_files(files)
    return JoinArguments(addresses, parsed, files, environment, options)


def check_client_files(files: ClientFiles) -> None:
    """Reject files that are not valid PEM: gRPC would report an unavailable cluster, after a minute of retries."""
    if (files.certificate is None) != (files.key is None):
        raise SettingsError("--tls-cert and --tls-key must be given together")
    for option, path in (("--tls-ca", files.ca), ("--tls-cert", files.certificate), ("--tls-key", files.key)):
        if path is not None and (problem := unreadable(path)):
            raise SettingsError(f"option {option}: {problem}")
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


def check_join(arguments: JoinArguments) -> ServerSettings:
    """Return the settings known before joining, without writing or connecting. Raises SettingsError, OSError."""
    settings = _initial_settings(arguments)
    files = JoiningFiles(settings.data)
    if files.has_joined:
        _check_same(files, arguments.token)
        return load(files.settings, arguments.environment, arguments.options)
    if files.data.is_dir():
        files.check_is_new()
    return settings


def join(arguments: JoinArguments) -> Path:
    """Join unless already joined, and return the path of the settings file. Raises SettingsError, JoinFailed."""
    settings = _initial_settings(arguments)
    files = JoiningFiles(settings.data)
    try:
        with files.held():
            if files.has_joined:
                _check_same(files, arguments.token)
                _confirm_membership(arguments, settings, files)
                return files.settings
            reply = redeem(arguments.addresses, arguments.token, arguments.files, settings, files)
            files.write_certificates(reply.certificate, reply.authority, reply.client_authority)
            values, members = _settings(reply, files, arguments)
            files.write_settings(values, members)
    except DirectoryUnusable as error:
        raise SettingsError(str(error)) from None
    except OSError as error:
        raise JoinFailed(f"{error.filename or settings.data}: {error.strerror}") from None
    return files.settings


def redeem(
    addresses: tuple[Address, ...],
    token: Token,
    client_files: ClientFiles,
    settings: ServerSettings,
    files: JoiningFiles,
) -> admin_pb2.JoinReply:
    """Redeem the token with the key of `files`, record the cluster's epoch, and return the verified reply."""
    _check_ports(settings)
    key = files.load_or_make_key()
    reply = ask(addresses, token, client_files, _request(settings, token, key))
    _check_reply(reply, token, key)
    if reply.epoch:
        write_epoch(files.data, EpochRecord(reply.epoch))
    return reply


def _initial_settings(arguments: JoinArguments) -> ServerSettings:
    """Return the settings known before joining, validated so that errors are found before the token is spent."""
    given = dict(arguments.options) | {"node": arguments.token.node}
    cluster_settings = [setting for setting in SETTINGS if setting.key in CLUSTER_SETTINGS]
    conflicts = [f"option {setting.name}" for setting in cluster_settings if setting.key in arguments.options]
    variables = [variable for setting in cluster_settings for variable in setting.variables]
    conflicts += [f"variable {variable}" for variable in variables if variable in arguments.environment]
    if conflicts:
        # A value that differs from the cluster's would spend the token on a node that all others reject.
        raise SettingsError(f"{conflicts[0]}: the cluster sets it; leave it out with --join")
    if trimmed(arguments.options.get("node", arguments.token.node)) != arguments.token.node:
        raise SettingsError(f"option node: the token is for {arguments.token.node}")
    if arguments.token.is_tls:
        # The server certificate arrives with the reply.
        given["insecure"] = "true"
    settings = load(None, arguments.environment, given)
    check_server_certificate(settings)
    if settings.processes > 1:
        raise SettingsError("a token admits one node: leave out `processes`, and add each node separately")
    for key in ("advertise" if settings.advertise else "listen", "listen_peers"):
        address = getattr(settings, key)
        if address.host in ANYWHERE or address.port == 0:
            option = "--set advertise=HOST:PORT" if key == "advertise" else f"--{key.replace('_', '-')}"
            raise SettingsError(f"{key} is {address}: use {option} to set the address at which others reach this node")
    if not arguments.token.authority and not settings.insecure and not is_loopback(settings.listen_peers.host):
        raise SettingsError(
            f"listen_peers is {settings.listen_peers}, beyond loopback, and the nodes of this cluster do not use "
            "TLS: pass --insecure to allow that"
        )
    return settings


def _check_same(files: JoiningFiles, token: Token) -> None:
    """Raise SettingsError if the token is for another node or cluster than the one in the data directory."""
    node = files.setting("node")
    if node != token.node:
        raise SettingsError(f"{files.data} is the data directory of {node}, the token is for {token.node}: use another")
    known = files.ca.read_bytes() if files.ca.is_file() else b""
    is_same_cluster = find_pinned(known, token.authority) is not None if token.authority else not known
    if not is_same_cluster:
        raise SettingsError(
            f"{files.data} is the data directory of {node} in the cluster {files.setting('cluster')}, the token is for "
            "another cluster: use another --data"
        )


def _confirm_membership(arguments: JoinArguments, settings: ServerSettings, files: JoiningFiles) -> None:
    """Raise JoinFailed if this node was removed from the cluster: it would run, but its peers would ignore it.

    The secret is not sent, because a token issued since then is meant for a node with an empty data directory.
    """
    redacted = replace(arguments.token, secret=bytes(SECRET_BYTES))
    request = _request(settings, redacted, files.load_or_make_key())
    request.has_joined = True
    try:
        confirm_membership(arguments.addresses, redacted, arguments.files, request)
    except JoinFailed as failure:
        raise JoinFailed(f"{files.data} can no longer be used: {failure}") from None


def _check_ports(settings: ServerSettings) -> None:
    """Raise SettingsError if a port is unavailable, before the token is spent."""
    for key in (*client_keys(settings), "listen_peers", *http_keys(settings)):
        address: Address = settings.value(key)
        try:
            kind = socket.AF_INET6 if ":" in address.host else socket.AF_INET
            socket.create_server((address.host, address.port), family=kind).close()
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                raise SettingsError(f"{key} is {address}, and the port is in use: choose another") from None
            raise SettingsError(f"{key} is {address}, where this machine cannot listen: {error.strerror}") from None


def _request(settings: ServerSettings, token: Token, key: ec.EllipticCurvePrivateKey) -> admin_pb2.JoinRequest:
    builder = x509.CertificateSigningRequestBuilder().subject_name(certificates.named(token.node))
    reached = reached_at(settings)
    return admin_pb2.JoinRequest(
        token=token.text,
        certificate_request=builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM).decode(),
        client_address=reached.client or str(settings.advertise or settings.listen),
        peer_address=reached.peer or str(settings.listen_peers),
        version=VERSION,
        format_version=FORMAT_VERSION,
        format_version_max=PARTIAL_REPLICATION_FORMAT_VERSION,
        machine_version=STATE_MACHINE_VERSION,
    )


def _check_reply(reply: admin_pb2.JoinReply, token: Token, key: ec.EllipticCurvePrivateKey) -> None:
    """Raise JoinFailed unless the reply has a certificate for this node from the CA that the token pins."""
    if not token.authority:
        return
    authority = find_pinned(reply.authority.encode(), token.authority)
    if authority is None:
        raise JoinFailed("the reply is not from the token's cluster: it has another authority")
    try:
        certificate = x509.load_pem_x509_certificate(reply.certificate.encode())
        is_ours = certificate.public_key() == key.public_key()
        names = certificates.common_names(certificate.subject)
    except UNREADABLE:
        raise JoinFailed("the reply has no valid certificate") from None
    if not is_ours or names != [token.node]:
        raise JoinFailed("the certificate in the reply is not for this node")
    if not is_issued_by(certificate, authority):
        raise JoinFailed("the certificate in the reply was not signed by the cluster's authority")


def _settings(
    reply: admin_pb2.JoinReply, files: JoiningFiles, arguments: JoinArguments
) -> tuple[dict[str, object], list[MemberSetting]]:
    """Return the contents of the settings file: the cluster's values, overridden by the command line."""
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
    if reply.certificate and arguments.token.is_tls:
        values |= {"server_certificate": files.certificate, "server_key": files.key}
    if reply.client_authority:
        values["client_ca"] = files.client_ca
    values |= {key: _as_in_file(key, text) for key, text in arguments.options.items()}
    values["data"] = files.data
    return values, [_member(node) for node in reply.nodes]


def _as_in_file(key: str, text: str) -> object:
    """Convert a setting to its type in the settings file. An invalid value is reported when the file is loaded."""
    try:
        value = parse_value(_BY_KEY[key], text)
    except BadValue:
        return text
    if key == "dead_letters_kept_ms" and not text.isdigit():
        # The unit tells a chosen time from `JOINED_DEAD_LETTERS_KEPT_MS`.
        return text
    if isinstance(value, tuple):
        return ",".join(value)
    if isinstance(value, Path):
        return value.absolute()
    return value if isinstance(value, int) else str(value or "")


def _member(node: admin_pb2.NodeStatus) -> MemberSetting:
    peer, client = parse_address(node.peer_address), parse_address(node.client_address)
    if peer is None or client is None:
        raise JoinFailed(f"the reply has no valid address for {node.node}")
    return MemberSetting(node.node, peer, client)
