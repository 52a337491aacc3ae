"""The method of `tally.admin` that erases deleted messages from the nodes' files, and what it returns."""

from tallymq.admin._calls import Caller, built, operation
from tallymq.admin._reading import read, result
from tallymq.proto import admin_pb2 as pb


@result
class NodeErasure:
    """One node's part of an erasure.

    Attributes:
        node: The node's name.
        done: Whether it has rewritten its files, and deleted the old ones.
        remaining_bytes: The size of the log files that it has yet to rewrite.
        waits_for: What holds it up, if anything does.
        unerased_messages: Once it is done: the deleted messages that remain, because they were published in one batch
            with messages that are still stored.
        unerased_topics: All topics of those messages. Empty if the node cannot name them all, as with over 100.

    Example:
        for part in tally.admin.erase_deleted().nodes:
            print(part.node, part.remaining_bytes)
    """

    node: str
    done: bool
    remaining_bytes: int
    waits_for: str | None
    unerased_messages: int
    unerased_topics: tuple[str, ...]


@result
class Erasure:
    """The result of `erase_deleted`.

    Attributes:
        erasure_id: Pass it to `erase_deleted` to follow this erasure.
        done: Whether all nodes are done.
        nodes: All nodes, by name.

    Example:
        erasure = tally.admin.erase_deleted()
        print(erasure.erasure_id, erasure.done)
    """

    erasure_id: str
    done: bool
    nodes: tuple[NodeErasure, ...]


class ErasureOperations(Caller):
    """The part of `Operations` for erasures."""

    @operation
    async def erase_deleted(self, erasure_id: str | None = None, *, timeout_s: float | None = None) -> Erasure:
        """Have every node remove the bodies of the messages deleted, purged or expired so far from its files.

        The call returns at once, and each node rewrites its whole log in the background. Backups are not changed.
        Repeat the call with the id until it is done: if many expired messages must be trimmed first, a later call
        starts the rewrite.

        Args:
            erasure_id: Continue this erasure instead: report its progress, and begin it on the nodes that were down or
                have restarted.
            timeout_s: Overrides the client's timeout.

        Returns:
            The progress.

        Example:
            erasure = tally.admin.erase_deleted()
            print(tally.admin.erase_deleted(erasure.erasure_id).done)
        """
        request = built(pb.EraseDeletedRequest, erasure_id=erasure_id)
        return read(Erasure, await self._call(request, pb.EraseDeletedReply, timeout_s))
