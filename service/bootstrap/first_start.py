"""Joins at the first start, with the settings file and the token that `tallymq node add --host` wrote.

The node generates its key, redeems the token, and writes its certificates where the settings name them. It deletes the
token last, so the next start resumes an interrupted join, with the same key.
"""

import os
import socket
from pathlib import Path

from tallymq.proto.config_text import trimmed
from tallymq.proto.node_setup import TOKEN_FILE
from tallymq.proto.utf8 import NotUtf8, utf8_text
from tallymq.raftlog.storage.disk import synchronize_folder
from tallymq.service.auth.tokens import Token, TokenUnreadable, parse
from tallymq.service.bootstrap.calls import ClientFiles, JoinFailed
from tallymq.service.bootstrap.files import DirectoryUnusable, JoiningFiles, write
from tallymq.service.bootstrap.joining import check_client_files, redeem
from tallymq.service.config.addresses import reached_at
from tallymq.service.config.settings import ServerSettings, SettingsError


def token_beside(config: Path | None) -> Path | None:
    """Return the file with a join token that belongs to a settings file, if there is one."""
    # Unlike `Path.is_file`, this raises nothing for a folder that belongs to another user.
    return config.parent / TOKEN_FILE if config and os.path.isfile(config.parent / TOKEN_FILE) else None


class FirstStart:
    """The join of a node whose token is in `token_file`."""

    def __init__(self, settings: ServerSettings, token_file: Path) -> None:
        self._settings = settings
        self._token_file = token_file
        self._files = JoiningFiles(settings.data)
        # Not `peer_key` yet: that file may be left from a predecessor, whose key must stay revoked.
        self._files.key = token_file.with_name("join-key.pem")

    @property
    def is_due(self) -> bool:
        """Whether the node has yet to join. Deployment tools may bring back the token of a node that has joined."""
        certificate = self._settings.peer_certificate
        has_started = (self._files.data / "node.json").is_file() and (certificate is None or certificate.is_file())
        return not has_started

    def check(self) -> Token:
        """Return the token, without writing or connecting. Raises SettingsError."""
        settings, files = self._settings, self._files
        try:
            token = parse(trimmed(utf8_text(self._token_file.read_bytes(), self._token_file)))
            if files.data.is_dir():
                files.check_is_empty()
        except TokenUnreadable as error:
            raise SettingsError(f"{self._token_file}: {error}") from None
        except (DirectoryUnusable, NotUtf8) as error:
            raise SettingsError(str(error)) from None
        except OSError as error:
            raise SettingsError(f"cannot read {error.filename}: {error.strerror}") from None
        if token.node != settings.node or not settings.joins:
            raise SettingsError(f"{self._token_file} is for the new node {token.node}, but {settings.file} is not")
        return token

    def _require_known_host(self) -> None:
        """Raise JoinFailed for a mistyped --host. The node would dial its peers and seem well, but serve no client."""
        host = reached_at(self._settings)[0].rpartition(":")[0].strip("[]")
        try:
            socket.getaddrinfo(host, None)
        except OSError:
            raise JoinFailed(
                f"this node's name {host} does not resolve, so the token was not used. If the name is mistyped, cancel "
                "the operation and repeat it with the right --host"
            ) from None

    def join(self, client_files: ClientFiles) -> None:
        """Join the cluster. Raises SettingsError, JoinFailed."""
        settings, files = self._settings, self._files
        token = self.check()
        check_client_files(client_files)
        self._require_known_host()
        others = tuple(member.client for member in settings.members if member.node != settings.node)
        try:
            with files.held():
                reply = redeem(others, token, client_files, settings, files)
                if settings.peer_key and settings.peer_certificate and settings.peer_ca:
                    write(settings.peer_key, files.key.read_bytes(), mode=0o600)
                    write(settings.peer_certificate, reply.certificate.encode(), mode=0o644)
                    write(settings.peer_ca, reply.authority.encode(), mode=0o644)
                self._token_file.unlink()
                synchronize_folder(self._token_file.parent)
                files.key.unlink()
        except DirectoryUnusable as error:
            raise SettingsError(str(error)) from None
        except OSError as error:
            raise JoinFailed(f"{error.filename or settings.data}: {error.strerror}") from None
