"""Records beside the backups which nodes were restored into an epoch: the empty file `epochs/EPOCH.NAME.node`.

Nothing else survives when the data directories are deleted and the same commands are run again.
"""

from collections.abc import Iterable

from tallymq._shared.backup.storage import Storage

FOLDER = "epochs"


def restored_nodes(storage: Storage, epoch: int) -> set[str]:
    """Return the nodes whose restore into an epoch has finished. Raises BackupError."""
    prefix = f"{epoch}."
    names = [name for name in storage.sizes(FOLDER) if name.startswith(prefix) and name.endswith(".node")]
    return {name.removeprefix(prefix).removesuffix(".node") for name in names}


def record_restored(storage: Storage, epoch: int, nodes: Iterable[str]) -> None:
    """Record that these nodes may start in an epoch. Raises BackupError."""
    for node in nodes:
        storage.write(f"{FOLDER}/{epoch}.{node}.node", b"")
