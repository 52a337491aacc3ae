"""The places that hold backups: a directory, or a prefix in S3-compatible storage."""

import base64
import hashlib
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Protocol
from urllib.parse import unquote

from tallymq._shared.backup.errors import BackupError
from tallymq.proto.refusals import Error

DRAFT_SUFFIX = ".draft"
PUT_BYTES_MAX = 5 << 30
"""S3's limit for one request, far above any file of a backup."""


class Storage(Protocol):
    """Files with names like `folder/file`. The methods are thread-safe and raise BackupError."""

    url: str

    def sizes(self, folder: str) -> dict[str, int]:
        """Return the size of each file in a folder, by its name there. A missing folder is empty."""

    def read(self, name: str, bytes_max: int) -> bytes | None:
        """Return the first `bytes_max` bytes of a file, or None if it does not exist."""

    def write(self, name: str, content: bytes) -> None:
        """Create or replace a file, atomically and durably."""

    def delete(self, name: str) -> None:
        """Delete a file durably, if it exists."""


def open_storage(url: str) -> Storage:
    """Return the storage at a path, a file:// URL or an s3:// URL, without accessing it. Raises BackupError."""
    scheme, separator, rest = url.strip().partition("://")
    if not separator and url.strip() and not scheme.lower().startswith(("s3:", "file:")):
        return Directory(Path(os.path.expanduser(url)))
    if scheme.lower() == "file" and rest.startswith(("/", "localhost/")):
        return Directory(Path(unquote(rest.removeprefix("localhost"))))
    if scheme.lower() == "s3" and rest.partition("/")[0] and set(rest).isdisjoint("@?:"):
        return Bucket("/".join(filter(None, rest.split("/"))))
    # The URL is not repeated, because it may hold a password.
    raise BackupError(
        Error.BACKUP_URL_INVALID,
        "A backup's URL is a directory, file:///DIRECTORY or s3://BUCKET/PREFIX, without credentials or an endpoint.",
    )


@contextmanager
def _reporting(action: str, url: str, kind: type[Exception] = OSError) -> Iterator[None]:
    try:
        yield
    except kind as error:
        reason = str(getattr(error, "strerror", None) or error).rstrip(".")
        raise BackupError(Error.BACKUP_STORAGE_FAILED, f"Cannot {action} {url}: {reason}.") from error


class Directory:
    """A `Storage` whose files only their owner can read. fsspec's local file system would not sync them."""

    def __init__(self, root: Path) -> None:
        self.url = str(root)
        self._root = root.absolute()

    def sizes(self, folder: str) -> dict[str, int]:
        found = {}
        with _reporting("list", f"{self.url}/{folder}"), suppress(FileNotFoundError):
            for path in (self._root / folder).iterdir():
                with suppress(FileNotFoundError):
                    found[path.name] = path.stat().st_size
        return found

    def read(self, name: str, bytes_max: int) -> bytes | None:
        path = self._root / name
        with _reporting("read", f"{self.url}/{name}"), suppress(FileNotFoundError), path.open("rb") as file:
            return file.read(min(bytes_max, os.fstat(file.fileno()).st_size))
        return None

    def write(self, name: str, content: bytes) -> None:
        path = self._root / name
        with _reporting("write", f"{self.url}/{name}"):
            _make_folder(path.parent)
            descriptor, draft = tempfile.mkstemp(DRAFT_SUFFIX, f"{path.name}.", path.parent)
            try:
                with open(descriptor, "wb") as file:
                    file.write(content)
                    file.flush()
                    os.fsync(descriptor)
                os.replace(draft, path)
            finally:
                Path(draft).unlink(missing_ok=True)
            _sync_folder(path.parent)

    def delete(self, name: str) -> None:
        path = self._root / name
        with _reporting("delete", f"{self.url}/{name}"), suppress(FileNotFoundError):
            path.unlink()
            _sync_folder(path.parent)


def _make_folder(folder: Path) -> None:
    if not folder.is_dir():
        _make_folder(folder.parent)
        folder.mkdir(mode=0o700, exist_ok=True)
        _sync_folder(folder.parent)


def _sync_folder(folder: Path) -> None:
    if os.name == "posix":
        descriptor = os.open(folder, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


class Bucket:
    """A `Storage` in S3. The endpoint and the credentials come from the usual AWS variables and files."""

    def __init__(self, root: str) -> None:
        self.url = f"s3://{root}"
        try:
            import s3fs
            from botocore.config import Config
        except ImportError:
            raise BackupError(Error.BACKUP_URL_INVALID, "An s3:// URL needs `pip install s3fs`.") from None
        self._files = s3fs.S3FileSystem(use_listings_cache=False, skip_instance_cache=True)
        # From 1.36 on, botocore adds checksum headers that many other stores reject. All of them know Content-MD5.
        for name in ("request_checksum_calculation", "response_checksum_validation"):
            if name in Config.OPTION_DEFAULTS and f"AWS_{name.upper()}" not in os.environ:
                self._files.config_kwargs = {name: "when_required", **self._files.config_kwargs}

    # s3fs passes on the exceptions of botocore and aiohttp, which share no base class.

    def sizes(self, folder: str) -> dict[str, int]:
        url = f"{self.url}/{folder}"
        with _reporting("list", url, Exception), suppress(FileNotFoundError):
            return {each["name"].rpartition("/")[2]: each["size"] for each in self._files.ls(url, detail=True)}
        return {}

    def read(self, name: str, bytes_max: int) -> bytes | None:
        url = f"{self.url}/{name}"
        with _reporting("read", url, Exception), suppress(FileNotFoundError):
            # S3 rejects any range of an empty object.
            length = min(bytes_max, self._files.size(url))
            return bytes(self._files.cat_file(url, start=0, end=length)) if length else b""
        return None

    def write(self, name: str, content: bytes) -> None:
        md5 = base64.b64encode(hashlib.md5(content, usedforsecurity=False).digest()).decode()
        with _reporting("write", f"{self.url}/{name}", Exception):
            self._files.pipe_file(f"{self.url}/{name}", content, chunksize=PUT_BYTES_MAX, ContentMD5=md5)

    def delete(self, name: str) -> None:
        with _reporting("delete", f"{self.url}/{name}", Exception), suppress(FileNotFoundError):
            self._files.rm_file(f"{self.url}/{name}")
