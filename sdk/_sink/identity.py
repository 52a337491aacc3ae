"""Names a sink for the cluster by its statements and its database, so that different sinks in a group are reported.

The name is shown to other consumers and to operators. It has only digests of the statements, which may contain secrets,
and nothing from the URL, which differs between hosts that reach one database.
"""

from contextlib import suppress
from pathlib import PurePath

from tallymq._consume.handler_names import digest_of, fixed_identity
from tallymq._db.identity import identify
from tallymq._relay.database import Database
from tallymq.exceptions import TallyError
from tallymq.proto.messaging_pb2 import Handler


class SinkIdentity:
    """`work` describes the sink's target. While the database has never answered, the name has only that."""

    def __init__(self, database: Database, work: str) -> None:
        self._database = database
        self._work = work
        self._identify = fixed_identity(f"sink ({work})")
        self.refresh()

    def __call__(self) -> Handler:
        """Return the name as of the last refresh."""
        return self._identify()

    def refresh(self) -> None:
        """Ask the database again. After a restart or a failover, sinks that start later see another server."""
        with suppress(TallyError):
            found = self._database.ask(identify)
            # Containers may mount one SQLite file at different paths. Its inode tells it from other files.
            name = PurePath(found.name).name if found.dialect == "sqlite" else found.name.removesuffix(".?")
            self._identify = fixed_identity(f"sink ({self._work}; database {name}, instance {digest_of(found.server)})")
