"""The method of `tally.admin` that starts a group where another one stands."""

from tallymq._base.records import check_name
from tallymq.admin._calls import Caller, operation
from tallymq.admin._reading import read, result
from tallymq.exceptions import ConfigurationError
from tallymq.proto import admin_pb2 as pb


@result
class GroupStart:
    """What a group gets when it starts where another one stands.

    Attributes:
        group: The group.
        topic: The topic.
        like: The other group.
        unread: The messages that the other group had not finished, including those that wait for a retry.
        dead_letters: The other group's dead letters on the topic, of which the group gets copies.
        is_repeat: True if an earlier call has started the group like this, perhaps an attempt of this call whose reply
            was lost. The counts are then 0.

    Example:
        plan = tally.admin.start_group("reports", "transfers", like="bank-b", dry_run=True)
        print(plan.unread, plan.dead_letters)
    """

    group: str
    topic: str
    like: str
    unread: int
    dead_letters: int
    is_repeat: bool


class StartOperations(Caller):
    """The part of `Operations` for starting a group."""

    @operation
    async def start_group(
        self,
        group: str,
        topic: str,
        *,
        like: str,
        tags: str | None = None,
        where: str | None = None,
        dry_run: bool = False,
        timeout_s: float | None = None,
    ) -> GroupStart:
        """Start a group on a topic where another group stands, as when a handler moves to a new service.

        The group is created if it is new. It gets exactly the messages that the other has not finished, with their
        attempts and due times, and copies of the other's dead letters. The other's settings and filter are not
        copied. The other group is not changed: call `leave_topic` for it afterwards. A repeat changes nothing.

        Args:
            group: The group, which must not have read the topic yet.
            topic: The topic.
            like: The other group.
            tags: With `where`, the group's filter on the topic: "a || b", or "*" for any tag. If only the other group
                has an operator's filter, you must give one of the two.
            where: An SQL-92 condition on the headers that a message must also meet.
            dry_run: Count what the group would get, and change nothing.
            timeout_s: Overrides the client's timeout.

        Returns:
            What the group has got.

        Raises:
            GroupInUse: One of the groups reads the topic, or `group` has a position there. Nothing was changed.
            UnknownGroup: The other group does not exist, or has no position on the topic.
            FilterConflict: Only the other group has an operator's filter, and none was given. Nothing was changed.
            IllegalFilter: `tags` or `where` is invalid.
            OutOfRange: On one queue, the other group has more than 16,384 dead letters and messages that wait for a
                retry or behind an earlier message of their key.
            UpgradeUnfinished: A node runs a version before 0.11.0, or the upgrade is held.

        Example:
            tally.admin.start_group("reports", "transfers", like="bank-b")
        """
        from tallymq._consume.options import filter_text

        check_name(group, "Consumer group")
        check_name(topic, "Topic")
        check_name(like, "Consumer group")
        if not isinstance(dry_run, bool):
            raise ConfigurationError(f"dry_run is True or False, not {dry_run!r}.")
        request = pb.StartGroupRequest(
            group=group,
            topic=topic,
            like=like,
            tags=filter_text("tags", tags),
            where=filter_text("where", where),
            dry_run=dry_run,
        )
        reply = await self._call(request, pb.StartGroupReply, timeout_s)
        return read(GroupStart, reply, group=group, topic=topic, like=like)
