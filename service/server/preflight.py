"""Check the settings against this machine without changing anything: before every start, and for `--check`."""

import os
from pathlib import Path

from tallymq.raftlog.errors import DirectoryFormatUnknown, DirectoryOfAnotherNode
from tallymq.raftlog.node.opening import check_bootstrap_count
from tallymq.raftlog.settings import SettingsRefused
from tallymq.raftlog.storage.data_directory import DirectoryIdentity, refuse_foreign
from tallymq.raftlog.storage.epoch_file import check_may_start
from tallymq.raftlog.transport.tls import check_own
from tallymq.service.auth.authority import AuthorityUnusable, open_authority
from tallymq.service.auth.certificates import check_server_certificate, server_certificate_warnings
from tallymq.service.config.settings import ServerSettings, SettingsError
from tallymq.service.core.identity.secrets import open_secrets
from tallymq.service.core.identity.verifier import open_tokens
from tallymq.service.server.local_cluster import check_fixed_settings, nodes_of
from tallymq.service.server.node import host_settings
from tallymq.service.server.ownership import owner_advice


def check_settings(settings: ServerSettings) -> None:
    """Raise SettingsError if the settings do not fit the certificates or the data directory.

    Raises DirectoryRefused if the data directory is damaged or has an unknown format, which no setting can fix.
    """
    check_server_certificate(settings)
    open_tokens(settings)
    open_secrets(settings)
    try:
        check_writable(settings.data)
        if settings.processes > 1:
            check_fixed_settings(settings, nodes_of(settings))
            check_may_start(settings.data, settings.node)
        else:
            _check_node(settings)
    except (SettingsRefused, AuthorityUnusable, DirectoryOfAnotherNode, OSError) as error:
        raise SettingsError(str(error)) from None


def check_before_joining(settings: ServerSettings) -> None:
    """Raise SettingsError for what would keep a node from starting, before its token is spent."""
    open_tokens(settings)
    open_secrets(settings)
    check_writable(settings.data)


def certificate_warnings(settings: ServerSettings) -> list[str]:
    """Return what is wrong with certificates that the node starts with, but that others will reject."""
    warnings = server_certificate_warnings(settings)
    tls = host_settings(settings).tls
    if tls is not None and (problem := check_own(tls, settings.node)):
        warnings.append(f"peer_certificate {tls.certificate} {problem}")
    return warnings


def _check_node(settings: ServerSettings) -> None:
    host = host_settings(settings)
    if host.tls is not None:
        check_own(host.tls, host.node)
    open_authority(settings)
    if settings.data.exists():
        try:
            refuse_foreign(settings.data)
        except DirectoryFormatUnknown as error:
            raise SettingsError(str(error)) from None
    identity = DirectoryIdentity(
        settings.data, host.node, host.cluster, host.shard_count, host.replication_factor, host.bootstrap_members
    )
    if not identity.check():
        check_bootstrap_count(host)
    check_may_start(settings.data, host.node)


def check_writable(data: Path) -> None:
    """Raise SettingsError unless the data directory, or the directory to create it in, is writable."""
    nearest = next(path for path in (data, *data.absolute().parents) if os.path.lexists(path))
    if not nearest.is_dir():
        raise SettingsError(f"data is {data}, but {nearest} is not a directory")
    if not os.access(nearest, os.W_OK | os.X_OK):
        advice = owner_advice(data) if nearest == data else ""
        raise SettingsError(f"data is {data}, but this user cannot write to {nearest}{advice}")
