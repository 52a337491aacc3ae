"""The operations of mirrors, at their target and at their source."""

from tallymq.service.core.operations.model import ANY_NODE, METADATA, RECHECKS, SHARD, Audit, Operation, Table
from tallymq.service.core.operations.permissions import describe_cluster, manage_cluster
from tallymq.service.features.mirrors.admin import MirrorAdmin
from tallymq.service.features.mirrors.source import MirrorSource, may_mirror, may_read

# fmt: off
OPERATIONS = Table({
    MirrorAdmin: (
        # As for users: a mirror stores credentials, makes the nodes connect elsewhere, and may write to any topic.
        Operation("admin.mirrors.create_mirror", MirrorAdmin.create_mirror, METADATA, manage_cluster,
                  audit=Audit("mirror", "name")),
        Operation("admin.mirrors.delete_mirror", MirrorAdmin.delete_mirror, METADATA, manage_cluster,
                  audit=Audit("mirror", "name")),
        Operation("admin.mirrors.list_mirrors", MirrorAdmin.list_mirrors, METADATA, describe_cluster, retry=True),
        Operation("admin.mirrors.get_mirror", MirrorAdmin.get_mirror, METADATA, describe_cluster, retry=True),
        Operation("admin.mirrors.list_streams", MirrorAdmin.list_streams, ANY_NODE, describe_cluster, retry=True),
    ),
    MirrorSource: (
        Operation("admin.mirror_source.get_mirror_source", MirrorSource.get_mirror_source, METADATA, may_mirror,
                  retry=True),
        Operation("admin.mirror_source.browse_for_mirror", MirrorSource.browse_for_mirror, SHARD, may_read,
                  also=RECHECKS),
    ),
})
# fmt: on
