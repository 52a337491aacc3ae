"""The method of `tally.admin` that takes a group off a topic."""

from tallymq._base.records import check_name
from tallymq.admin._calls import Caller, operation
from tallymq.admin._reading import read, result
from tallymq.exceptions import ConfigurationError
from tallymq.proto import admin_pb2 as pb


@result
class Departure:
    """What a group gives up when it leaves a topic.

    Attributes:
        group: The group.
        topic: The topic.
        unread: The messages that it had not finished.
        dead_letters: Its dead letters on the topic. They cannot be redriven any more, but a return can deliver
            their messages again.
        was_member: False if the group had no position, override or option on the topic, perhaps because an attempt of
            this call, whose reply was lost, has removed them.

    Example:
        plan = tally.admin.leave_topic("bank-b", "transfers", dry_run=True)
        print(plan.unread, plan.dead_letters)
    """

    group: str
    topic: str
    unread: int
    dead_letters: int
    was_member: bool


class DepartureOperations(Caller):
    """The part of `Operations` for leaving a topic."""

    @operation
    async def leave_topic(
        self, group: str, topic: str, *, dry_run: bool = False, timeout_s: float | None = None
    ) -> Departure:
        """Take a group off one topic, so that the topic's retention no longer waits for it.

        This deletes the group's positions, dead letters, override and options on that topic, and nothing on its other
        topics. A later consumer of the topic starts as one of a new group would, and its inbox still prevents doubles.
        It can get the messages that were dead letters again, for as long as the topic retains them.

        If mirrors follow the group, call this at every site.

        Args:
            group: The group.
            topic: The topic, which need not exist any more.
            dry_run: Count what the group would give up, and change nothing.
            timeout_s: Overrides the client's timeout.

        Returns:
            What the group has given up.

        Raises:
            GroupInUse: A consumer or poller of the group reads the topic. Nothing was changed.
            UnknownGroup: There is no such group.

        Example:
            tally.admin.leave_topic("bank-b", "transfers")
        """
        check_name(group, "Consumer group")
        check_name(topic, "Topic")
        if not isinstance(dry_run, bool):
            raise ConfigurationError(f"dry_run is True or False, not {dry_run!r}.")
        request = pb.LeaveTopicRequest(group=group, topic=topic, dry_run=dry_run)
        return read(Departure, await self._call(request, pb.LeaveTopicReply, timeout_s), group=group, topic=topic)
