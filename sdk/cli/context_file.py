"""The file of contexts: named sets of connection options in the user's configuration directory."""

import json
import os
import re
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO

import click
import msgspec

from tallymq._base.formats import size_text
from tallymq._base.settings import Forwarding
from tallymq.cli import values
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.proto.utf8 import utf8_text

FILE_BYTES_MAX = 1024 * 1024
LOCK_WAIT_S = 3.0
LOCK_POLL_S = 0.02
TLS_OPTIONS = ("tls_ca", "tls_cert", "tls_key")
FILE_OPTIONS = (*TLS_OPTIONS, "credential_file")
_NAME = re.compile(r"\w[\w.@-]{0,62}")


class Context(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Values for the global options of the same names, written as on the command line."""

    server: str
    cluster: str | None = None
    tls_ca: str | None = None
    tls_cert: str | None = None
    tls_key: str | None = None
    forwarding: Forwarding | None = None
    credential_file: str | None = None

    def settings(self) -> dict[str, Any]:
        """Return the options that are set, parsed like their flags. Raises BadParameter."""
        found: dict[str, Any] = {name: value for name, value in msgspec.structs.asdict(self).items() if value}
        found["server"] = values.servers(self.server)
        values.cluster(self.cluster or "")
        for name in found.keys() & FILE_OPTIONS:
            # Only a hand-edited file has `~` or a relative path.
            found[name] = str(contexts_path().parent / os.path.expanduser(found[name]))
        return found


class Contexts(msgspec.Struct, forbid_unknown_fields=True):
    """The content of the file."""

    current: str | None = None
    contexts: dict[str, Context] = {}

    def named(self, name: str) -> Context:
        """Return a context. Raises Failure if there is none of that name."""
        if name not in self.contexts:
            known = ", ".join(sorted(self.contexts))
            hint = f"The contexts are {known}." if known else "Create one with `tallymq context add`."
            raise Failure(Exit.NOT_FOUND, f"There is no context {name!r} in {contexts_path()}.", hint=hint)
        return self.contexts[name]


def context_name(text: str) -> str:
    """Return the name for a new context. Raises BadParameter."""
    if not _NAME.fullmatch(text):
        raise click.BadParameter(f"{text!r} is not a name; write up to 63 letters, digits and . _ - @.")
    return text


def contexts_path() -> Path:
    """Return the path of the file, which need not exist."""
    base = os.environ.get("XDG_CONFIG_HOME", "")
    folder = Path(base, "tallymq") if Path(base).is_absolute() else Path(click.get_app_dir("tallymq"))
    # click takes an empty or relative XDG_CONFIG_HOME literally; the XDG specification says to ignore it.
    return (folder if folder.is_absolute() else Path.home() / ".config" / "tallymq") / "contexts.json"


def read_contexts() -> Contexts:
    """Return the stored contexts; none if there is no file. Raises Failure if it is unreadable or invalid."""
    try:
        with contexts_path().open("rb") as stream:
            content = stream.read(FILE_BYTES_MAX + 1)
    except FileNotFoundError, NotADirectoryError:
        return Contexts()
    except OSError as error:
        raise _unusable(error.strerror or str(error)) from error
    try:
        return _parse(content) if content.strip() else Contexts()
    except (ValueError, RecursionError) as error:
        raise _unusable(str(error)) from error


def _parse(content: bytes) -> Contexts:
    if len(content) > FILE_BYTES_MAX:
        raise ValueError(f"it is larger than {size_text(FILE_BYTES_MAX)}")
    # Unlike msgspec, json reports line numbers.
    parsed = json.loads(utf8_text(content, "it"), object_pairs_hook=_without_duplicates)
    entries = msgspec.convert(parsed, dict[str, Any]).get("contexts", {})
    for name, entry in entries.items() if isinstance(entries, dict) else ():
        try:
            msgspec.convert(entry, Context).settings()
        except (msgspec.ValidationError, click.BadParameter) as error:
            raise ValueError(f"context {name!r}: {str(error).rstrip('.')}") from error
    return msgspec.convert(parsed, Contexts)


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    for name, count in Counter(name for name, _ in pairs).items():
        if count > 1:
            raise ValueError(f"{name!r} occurs twice")
    return dict(pairs)


def _unusable(reason: str) -> Failure:
    hint = "The file was not changed. Correct or delete it, or run without a context: --context ''."
    return Failure(Exit.FAILURE, f"{contexts_path()} cannot be used: {reason}.", hint=hint)


@contextmanager
def editing_contexts() -> Iterator[Contexts]:
    """Yield the stored contexts, and store them atomically if the block succeeds. Raises Failure.

    The new content goes to a file that is created exclusively, so that file is also the lock against other editors.
    """
    # Keep a symbolic link, as from a dotfiles repository, and replace its target.
    path = Path(os.path.realpath(contexts_path()))
    lock = path.with_name(path.name + ".lock")
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        stream = _create_lock(lock)
        try:
            with stream:
                contexts = read_contexts()
                yield contexts
                text = json.dumps(msgspec.to_builtins(contexts), indent=2, ensure_ascii=False) + "\n"
                # The backslash form of an unpaired surrogate, from a path that is not UTF-8, is also its JSON escape.
                stream.write(text.encode("utf-8", "backslashreplace"))
                stream.flush()
                os.fsync(stream.fileno())
            lock.replace(path)
        except BaseException:
            lock.unlink(missing_ok=True)
            raise
    except OSError as error:
        raise Failure(Exit.FAILURE, f"{path} cannot be written: {error.strerror}.", definite=True) from error


def _create_lock(lock: Path) -> BinaryIO:
    deadline_s = time.monotonic() + LOCK_WAIT_S
    while True:
        try:
            return open(lock, "xb", opener=lambda name, flags: os.open(name, flags, 0o600))
        except FileExistsError:
            if time.monotonic() >= deadline_s:
                hint = f"If no other `tallymq context` command is running, delete {lock}."
                raise Failure(Exit.FAILURE, "The contexts are locked.", hint=hint, definite=True) from None
            threading.Event().wait(LOCK_POLL_S)
