"""The method of `tally.admin` that gives a group to another database."""

from tallymq._base.records import check_name
from tallymq.admin._calls import Caller, operation
from tallymq.exceptions import ConfigurationError
from tallymq.proto import admin_pb2 as pb


class MoveOperations(Caller):
    """The part of `Operations` for moving a group."""

    @operation
    async def move_group(self, group: str, database: str, *, timeout_s: float | None = None) -> list[str]:
        """Give a group to the database whose consumers wait because the group runs on another database.

        They begin at once, on each topic where they wait. From then on the consumers on the former database wait.
        A repeat changes nothing.

        Args:
            group: The group.
            database: The id of the new database, as its consumers' log and `cluster_health` name it.
            timeout_s: Overrides the client's timeout.

        Returns:
            The topics on which the database's consumers have waited until now.

        Raises:
            Refused: No consumer of the group has named this database. Nothing was changed.
            UnknownGroup: There is no such group.

        Example:
            tally.admin.move_group("bank-b", "9c1f04be7a52d3e86b0d47f1c2a9e355")
        """
        check_name(group, "Consumer group")
        if not isinstance(database, str):
            raise ConfigurationError(f"database is the id of a database, as a str, not {type(database).__name__}.")
        request = pb.MoveGroupRequest(group=group, database=database)
        return list((await self._call(request, pb.MoveGroupReply, timeout_s)).topics)
