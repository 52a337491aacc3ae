"""The handlers of the Admin methods that `tallymq backup create` calls."""

from msgspec.structs import asdict

from tallymq.proto import admin_pb2 as pb
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.operations.calls import Calls
from tallymq.service.features.backups.admin import BackupAdmin
from tallymq.service.features.backups.operations import OPERATIONS


class Handlers:
    """Has a method for each of these Admin methods."""

    def __init__(self, call: Calls) -> None:
        self._call = call.using(OPERATIONS)

    async def begin_backup(self, request: pb.BeginBackupRequest, principal: Principal) -> pb.BeginBackupReply:
        capture = await self._call(BackupAdmin.begin_backup, principal, request.session, request.pause_ms)
        shards = [pb.BackupShard(**asdict(each)) for each in capture.shards]
        return pb.BeginBackupReply(shards=shards, shard_count=capture.shard_count)

    async def confirm_backup(self, request: pb.ConfirmBackupRequest, principal: Principal) -> pb.ConfirmBackupReply:
        await self._call(BackupAdmin.confirm_backup, principal, request.session)
        return pb.ConfirmBackupReply()

    async def get_backup_page(self, request: pb.GetBackupPageRequest, principal: Principal) -> pb.GetBackupPageReply:
        place = request.after_key, request.after_index, request.until_index, request.skip_bytes
        page = await self._call(
            BackupAdmin.get_backup_page, principal, request.session, request.shard, request.part, *place
        )
        return pb.GetBackupPageReply(**asdict(page))

    async def end_backup(self, request: pb.EndBackupRequest, principal: Principal) -> pb.EndBackupReply:
        await self._call(BackupAdmin.end_backup, principal, request.session)
        return pb.EndBackupReply()
