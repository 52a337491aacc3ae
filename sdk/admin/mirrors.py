"""The methods of `tally.admin` for mirrors, and what they return."""

from collections.abc import Iterable
from datetime import timedelta

from tallymq.admin._calls import Caller, built, listed, operation
from tallymq.admin._reading import read, read_all, result
from tallymq.proto import admin_pb2 as pb


@result
class MirroredTopic:
    """The progress of one topic of a mirror.

    Attributes:
        topic: The topic.
        copied: Messages that were stored here.
        missed: Messages that the source's retention deleted before they were read.
        lag_messages: Messages that remained to be read at the source's last reply.
        lag: The age of the oldest message that may be missing here.
        error: Why the last attempt failed, if it did.

    Example:
        for progress in tally.admin.describe_mirror("from-paris").topics:
            print(progress.topic, progress.lag)
    """

    topic: str
    copied: int
    missed: int
    lag_messages: int
    lag: timedelta
    error: str | None


@result
class Mirror:
    """A mirror, which copies topics from another cluster, its source, to this one.

    Attributes:
        name: Its name.
        source: The name of the source.
        servers: Nodes or gateways of the source.
        tls: Whether it connects with TLS.
        topics: Its topics, sorted by name.
        groups: The consumer groups that follow their positions at the source.
        owner: The user that last created or extended it, if known. It stops when that user is suspended or deleted.

    Example:
        for mirror in tally.admin.list_mirrors():
            print(mirror.name, mirror.source)
    """

    name: str
    source: str
    servers: tuple[str, ...]
    tls: bool
    topics: tuple[MirroredTopic, ...]
    groups: tuple[str, ...]
    owner: str | None


@result
class MirrorSource:
    """A topic, as the mirror of another cluster sees it.

    Attributes:
        site: The name of this cluster.
        queue_count: The topic's queues.
        key_queues: If it is ordered by key, the queues that it was created with; otherwise 0.
        priority: Whether it has priorities.
        retention: How long a message is kept at least.
        retention_bytes: The most data kept per queue; None for no limit.

    Example:
        source = tally.admin.describe_mirror_source("transfers")
        print(source.site, source.queue_count)
    """

    site: str
    queue_count: int
    key_queues: int
    priority: bool
    retention: timedelta
    retention_bytes: int | None


@result
class MirrorBacklog:
    """What a new mirror would have to copy of one queue, after its first batch.

    Attributes:
        topic: The topic.
        lag_messages: The messages that were published here, and not copied from elsewhere.
        lag: The age of the oldest of them.

    Example:
        backlog = tally.admin.measure_mirror_backlog("transfers", 0)
        print(backlog.lag_messages)
    """

    topic: MirrorSource
    lag_messages: int
    lag: timedelta


class MirrorOperations(Caller):
    """The part of `Operations` that handles mirrors."""

    @operation
    async def create_mirror(
        self,
        name: str,
        *,
        servers: str | Iterable[str],
        topics: str | Iterable[str],
        groups: str | Iterable[str] = (),
        credential: str | None = None,
        tls_ca: str | None = None,
        tls_certificate: str | None = None,
        tls_key: str | None = None,
        timeout_s: float | None = None,
    ) -> Mirror:
        """Make this cluster copy topics from another, and create them here if they are missing.

        Call it again to add topics or groups, or to replace the servers and credentials.

        Args:
            name: The mirror.
            servers: Nodes or gateways of the source, as host:port.
            topics: The topics to copy.
            groups: Consumer groups that skip here what they have finished at the source.
            credential: An access key or JWT for the source. It is sent only over TLS or loopback.
            tls_ca: The source's CA, as PEM text. It turns TLS on.
            tls_certificate: A client certificate for the source, as PEM text.
            tls_key: Its key, as PEM text. It is sent only over TLS or loopback.
            timeout_s: Overrides the client's timeout.

        Returns:
            The mirror.

        Example:
            tally.admin.create_mirror("from-paris", servers="paris-1:7070", topics=["transfers"], groups=["bank"])
        """
        request = built(
            pb.CreateMirrorRequest,
            name=name,
            servers=listed(servers),
            topics=listed(topics),
            groups=listed(groups),
            credential=credential,
            tls_ca=tls_ca,
            tls_certificate=tls_certificate,
            tls_key=tls_key,
        )
        reply = await self._call_with_secret(request.credential or request.tls_key, request, pb.MirrorReply, timeout_s)
        return read(Mirror, reply.mirror)

    @operation
    async def list_mirrors(self, *, timeout_s: float | None = None) -> list[Mirror]:
        """List the mirrors that copy to this cluster.

        Args:
            timeout_s: Overrides the client's timeout.

        Returns:
            The mirrors, sorted by name.

        Example:
            names = [mirror.name for mirror in tally.admin.list_mirrors()]
        """
        return read_all(Mirror, (await self._call(pb.ListMirrorsRequest(), pb.ListMirrorsReply, timeout_s)).mirrors)

    @operation
    async def describe_mirror(self, name: str, *, timeout_s: float | None = None) -> Mirror:
        """Describe a mirror.

        Args:
            name: The mirror.
            timeout_s: Overrides the client's timeout.

        Returns:
            The mirror, with the lag and the last error of each topic.

        Raises:
            UnknownMirror: There is no such mirror.

        Example:
            behind = max(topic.lag for topic in tally.admin.describe_mirror("from-paris").topics)
        """
        return read(Mirror, (await self._call(built(pb.GetMirrorRequest, name=name), pb.MirrorReply, timeout_s)).mirror)

    @operation
    async def delete_mirror(self, name: str, *, timeout_s: float | None = None) -> None:
        """Stop a mirror. Its copies stay, and a new mirror from the same source continues after them.

        Args:
            name: The mirror.
            timeout_s: Overrides the client's timeout.

        Raises:
            UnknownMirror: There is no such mirror.

        Example:
            tally.admin.delete_mirror("from-paris")
        """
        await self._call(built(pb.DeleteMirrorRequest, name=name), pb.DeleteMirrorReply, timeout_s)

    @operation
    async def describe_mirror_source(
        self, topic: str, *, groups: str | Iterable[str] = (), timeout_s: float | None = None
    ) -> MirrorSource:
        """Ask for a topic as a mirror does, to test whether this client's credential may mirror it.

        Args:
            topic: The topic.
            groups: The groups whose positions the mirror would follow.
            timeout_s: Overrides the client's timeout.

        Returns:
            The settings that a mirror would copy.

        Raises:
            UnknownTopic: There is no such topic.
            PermissionDenied: The credential lacks a grant.

        Example:
            paris.admin.describe_mirror_source("transfers", groups=["bank"])
        """
        request = built(pb.GetMirrorSourceRequest, topic=topic, groups=listed(groups))
        return read(MirrorSource, await self._call(request, pb.MirrorSource, timeout_s))

    @operation
    async def measure_mirror_backlog(self, topic: str, queue: int, *, timeout_s: float | None = None) -> MirrorBacklog:
        """Read the first batch of a queue as a mirror does, to see how much a new mirror would copy.

        Args:
            topic: The topic.
            queue: The queue.
            timeout_s: Overrides the client's timeout.

        Returns:
            The backlog behind that batch.

        Raises:
            UnknownTopic: There is no such topic.

        Example:
            print(paris.admin.measure_mirror_backlog("transfers", 0).lag_messages)
        """
        request = built(pb.BrowseForMirrorRequest, topic=topic, queue=queue, record_bytes_max=1)
        return read(MirrorBacklog, await self._call(request, pb.MirrorPage, timeout_s))
