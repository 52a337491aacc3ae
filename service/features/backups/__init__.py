"""A node's part in a backup: `admin` captures shards, and `pages` reads them. See docs/decisions/backups.md."""

from tallymq.service.features.interface import Feature

FEATURE = Feature(
    __name__, subjects=("admin.backups",), admin_methods=("BeginBackup", "ConfirmBackup", "GetBackupPage", "EndBackup")
)
