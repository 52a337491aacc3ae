"""The operations of backups. A backup reveals all messages and users, so each needs the right to manage access."""

from tallymq.service.core.operations.model import ANY_NODE, Audit, Operation, Table
from tallymq.service.core.operations.permissions import manage_cluster
from tallymq.service.features.backups.admin import BackupAdmin

# fmt: off
OPERATIONS = Table({
    BackupAdmin: (
        Operation("admin.backups.begin_backup", BackupAdmin.begin_backup, ANY_NODE, manage_cluster, audit=Audit()),
        Operation("admin.backups.confirm_backup", BackupAdmin.confirm_backup, ANY_NODE, manage_cluster, audit=Audit()),
        Operation("admin.backups.get_backup_page", BackupAdmin.get_backup_page, ANY_NODE, manage_cluster, retry=True),
        Operation("admin.backups.end_backup", BackupAdmin.end_backup, ANY_NODE, manage_cluster, audit=Audit()),
    ),
})
# fmt: on
