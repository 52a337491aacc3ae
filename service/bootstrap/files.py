"""What a machine that joins keeps in its data directory, each file whole or not there, and durable once written.

certificates/node-key.pem   its key, made before anybody is asked, so that asking again is asking as the same machine
certificates/node.pem, ca.pem, client-ca.pem   what the cluster answered
node.toml                   the settings of the node; written last: from then on the machine has joined
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tallymq.raftlog.storage import system_calls
from tallymq.raftlog.storage.data_directory import LOST_AND_FOUND
from tallymq.raftlog.storage.disk import synchronize_folder
from tallymq.service.config.loading import read_document
from tallymq.service.config.settings import MemberSetting

SETTINGS_FILE = "node.toml"
FOLDER = "certificates"
JOINED = "Written when this machine joined the cluster. A setting may be changed, or added, before a start."
_DRAFT = ".draft"
_LOCK = "tallymq.lock"
_OF_A_NEW_NODE = frozenset({_LOCK, SETTINGS_FILE + _DRAFT, FOLDER, LOST_AND_FOUND})


class DirectoryUnusable(ValueError):
    """The data directory cannot be that of a new node; the text is one sentence for a person. Nothing was changed."""


class JoiningFiles:
    """The files of one data directory."""

    def __init__(self, data: Path) -> None:
        self.data = data.absolute()
        self.settings = self.data / SETTINGS_FILE
        self.key = self.data / FOLDER / "node-key.pem"
        self.certificate = self.data / FOLDER / "node.pem"
        self.ca = self.data / FOLDER / "ca.pem"
        self.client_ca = self.data / FOLDER / "client-ca.pem"

    @property
    def has_joined(self) -> bool:
        """Whether the last file was written."""
        return self.settings.is_file()

    def setting(self, key: str) -> str:
        """Return a setting of the node that this machine became, "" if it is not there."""
        return str(read_document(self.settings)[0].get(key, ""))

    @contextmanager
    def held(self) -> Iterator[None]:
        """Keep the directory, made if it is missing, from other processes; raises DirectoryUnusable, OSError."""
        if self.data.is_dir():
            # Before the lock is made there: a folder of somebody else's stays as it was.
            self.check_is_new()
        with held(self.data):
            self.check_is_new()
            yield

    def load_or_make_key(self) -> ec.EllipticCurvePrivateKey:
        """Return this machine's key, made durable before anybody hears of it."""
        if self.key.exists():
            found = serialization.load_pem_private_key(self.key.read_bytes(), password=None)
            if not isinstance(found, ec.EllipticCurvePrivateKey):
                raise DirectoryUnusable(f"{self.key} is no key that joining made: use another --data")
            return found
        self.key.parent.mkdir(mode=0o700, exist_ok=True)
        synchronize_folder(self.data)
        made = ec.generate_private_key(ec.SECP256R1())
        write(self.key, made.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), mode=0o600)
        return made

    def write_certificates(self, certificate: str, ca: str, client_ca: str) -> None:
        """Keep what the cluster answered; what is empty has no file."""
        for path, content in ((self.ca, ca), (self.client_ca, client_ca), (self.certificate, certificate)):
            if content:
                write(path, content.encode(), mode=0o644)

    def write_settings(self, values: Mapping[str, object], members: Sequence[MemberSetting]) -> None:
        """Write the last file: the machine has joined."""
        write(self.settings, settings_text(values, members).encode(), mode=0o600)

    def check_is_new(self) -> None:
        """Raise DirectoryUnusable if the directory holds anything that joining did not put there."""
        if self.has_joined:
            return
        strange = sorted(path.name for path in self.data.iterdir() if path.name not in _OF_A_NEW_NODE)
        if strange:
            raise DirectoryUnusable(
                f"{self.data} holds other things ({strange[0]}): a new node needs a data directory of its own, say "
                "which with --data"
            )


@contextmanager
def held(data: Path) -> Iterator[None]:
    """Keep a directory, made if it is missing, from other processes; raises DirectoryUnusable, OSError."""
    data.mkdir(mode=0o700, parents=True, exist_ok=True)
    synchronize_folder(data.parent)
    lock = os.open(data / _LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        _lock(lock, data)
        yield
    finally:
        os.close(lock)


def _lock(lock: int, data: Path) -> None:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise DirectoryUnusable(f"another process uses {data}: end it, or use another --data") from None


def check_not_half_joined(data: Path) -> None:
    """Refuse to set up a node of its own where a machine began to join a cluster. Raises DirectoryUnusable."""
    files = JoiningFiles(data)
    if files.key.is_file() and not files.has_joined and not (files.data / "node.json").is_file():
        raise DirectoryUnusable(
            f"{files.data} is of a machine that began to join a cluster and did not end: start it again with the same "
            "--join and --token, or remove the directory"
        )


def write(path: Path, content: bytes, mode: int) -> None:
    """Put a file in place whole and durable, with its mode from the first byte on."""
    draft = path.with_name(path.name + _DRAFT)
    draft.unlink(missing_ok=True)
    descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
    with os.fdopen(descriptor, "wb") as file:
        file.write(content)
        file.flush()
        system_calls.synchronize(file.fileno())
    draft.replace(path)
    synchronize_folder(path.parent)


def settings_text(values: Mapping[str, object], members: Sequence[MemberSetting], head: str = JOINED) -> str:
    """Return settings as a file of them; numbers and flags are as they are, everything else is text."""
    lines = [f"# {head}"]
    lines += [f"{key} = {_toml(value)}" for key, value in values.items()]
    for member in members:
        lines += ["", "[[members]]"]
        places = (("node", member.node), ("peer", member.peer), ("client", member.client), ("zone", member.zone))
        lines += [f"{key} = {_toml(value)}" for key, value in places if value]
    return "\n".join(lines) + "\n"


def _toml(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int):
        return str(value)
    escaped = str(value).replace("\\", "\\\\").replace('"', '\\"')
    return '"' + "".join(f"\\u{ord(each):04x}" if each < " " or each == "\x7f" else each for each in escaped) + '"'
