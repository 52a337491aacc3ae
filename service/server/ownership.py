"""Names the file of a data directory that the node's user cannot use, and its owner. A restore as root leaves such."""

import os
import pwd
from pathlib import Path

from tallymq.raftlog.errors import DirectoryRefused

_READ = os.R_OK
_CHANGE = os.R_OK | os.W_OK
_FILL = os.R_OK | os.W_OK | os.X_OK
_NEEDED = {
    "node.json": _READ,
    "epoch.json": _READ,
    "starts.json": _READ,
    "tallymq.lock": _CHANGE,
    "log": _FILL,
    "log/high-mark": _CHANGE,
    "log/*.segment": _READ,
    "state": _FILL,
    "state/CURRENT": _READ,
    "state/LOCK": _CHANGE,
}
"""The access without which no node starts. Other files, such as `lost+found`, may belong to anybody."""


def check_access(data: Path) -> None:
    """Raise DirectoryRefused if this user cannot use one of the node's files. The store would report it as damage."""
    if not os.access(data, _FILL):
        # The directory is new, or `preflight` reports it as a wrong setting.
        return
    for pattern, mode in _NEEDED.items():
        for path in data.glob(pattern):
            if not os.access(path, mode):
                raise DirectoryRefused(f"this user cannot use {path}{owner_advice(path)}")


def owner_advice(path: Path) -> str:
    """Return the end of a sentence about a path that was denied: its owner, and the cure. "" if it is this user's."""
    # A closed directory hides the owners of its files.
    visible = next(each for each in (path, *path.absolute().parents) if os.path.exists(each))
    owner_id = visible.stat().st_uid
    if owner_id == os.geteuid():
        return ""
    user = _name(os.geteuid())
    facts = f": {visible} belongs to {_name(owner_id)}, but tallymqd runs as {user}"
    return f"{facts}. Give the data directory to {user} with `chown -R`, and run `restore` and `recover` as that user"


def _name(user_id: int) -> str:
    try:
        return pwd.getpwuid(user_id).pw_name
    except KeyError:
        # A container may run under any number.
        return str(user_id)
