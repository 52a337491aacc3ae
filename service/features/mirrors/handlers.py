"""The handlers of the Admin methods for mirrors."""

from tallymq.proto import admin_pb2 as pb
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.operations.calls import Calls
from tallymq.service.features.mirrors.admin import MirrorAdmin, MirrorStatus
from tallymq.service.features.mirrors.model import Login, Read
from tallymq.service.features.mirrors.operations import OPERATIONS
from tallymq.service.features.mirrors.source import MirrorSource
from tallymq.service.features.mirrors.wire import fields_of, struct_of
from tallymq.txn.model.mirror import Mirror


class Handlers:
    """Has a method for each of these Admin methods."""

    def __init__(self, call: Calls) -> None:
        self._call = call.using(OPERATIONS)

    async def create_mirror(self, request: pb.CreateMirrorRequest, principal: Principal) -> pb.MirrorReply:
        lists = tuple(request.servers), tuple(request.topics), tuple(request.groups)
        mirror = Mirror(request.name, "", *lists, request.tls_ca, request.tls_certificate)
        status = await self._call(MirrorAdmin.create_mirror, principal, mirror, struct_of(Login, request))
        return pb.MirrorReply(mirror=_message(status))

    async def delete_mirror(self, request: pb.DeleteMirrorRequest, principal: Principal) -> pb.DeleteMirrorReply:
        await self._call(MirrorAdmin.delete_mirror, principal, request.name)
        return pb.DeleteMirrorReply()

    async def list_mirrors(self, _request: pb.ListMirrorsRequest, principal: Principal) -> pb.ListMirrorsReply:
        return pb.ListMirrorsReply(mirrors=map(_message, await self._call(MirrorAdmin.list_mirrors, principal)))

    async def get_mirror(self, request: pb.GetMirrorRequest, principal: Principal) -> pb.MirrorReply:
        return pb.MirrorReply(mirror=_message(await self._call(MirrorAdmin.get_mirror, principal, request.name)))

    async def get_mirror_source(self, request: pb.GetMirrorSourceRequest, principal: Principal) -> pb.MirrorSource:
        topic = await self._call(MirrorSource.get_mirror_source, principal, request.topic, request.groups)
        return pb.MirrorSource(**fields_of(topic))

    async def browse_for_mirror(self, request: pb.BrowseForMirrorRequest, principal: Principal) -> pb.MirrorPage:
        page = await self._call(MirrorSource.browse_for_mirror, principal, struct_of(Read, request))
        return pb.MirrorPage(**fields_of(page))


def _message(status: MirrorStatus) -> pb.Mirror:
    mirror = status.mirror
    return pb.Mirror(
        name=mirror.name,
        source=mirror.source,
        servers=mirror.servers,
        groups=mirror.groups,
        owner=mirror.owner,
        tls=bool(mirror.tls_ca),
        topics=[pb.MirroredTopic(**fields_of(each)) for each in status.topics],
    )
