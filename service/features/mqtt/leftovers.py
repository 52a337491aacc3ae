"""On the metadata shard's leader: deletes the sessions of deleted users and tenants.

Nobody can resume them, because their IDs are never used again. But they would count against a quota until they expire.
"""

from tallymq.service.core.cluster import Cluster
from tallymq.service.features.mqtt.store import session_id
from tallymq.txn.metadata import deletions
from tallymq.txn.model import keys
from tallymq.txn.model.access import UserState
from tallymq.txn.model.commands import DeleteMqttSession
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.mqtt import layout

READ_AT_ONCE = 64
"""Each session may have 128 KiB."""
RECENT_MS = 3_600_000
"""A new leader searches again after a deletion this recent, because its predecessor may not have finished."""


class Leftovers:
    """Searches all sessions once after each deletion."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._searched_index = 0

    async def delete(self) -> None:
        """Search if this node leads and has not done so since the last deletion. Raises Refused."""
        shard = self._cluster.metadata
        newest = deletions.newest(reading(shard.view))
        if not shard.is_leader or newest.index == self._searched_index or newest.time_ms < shard.clock_ms - RECENT_MS:
            return
        start, end = layout.SESSIONS, keys.end_of(layout.SESSIONS)
        while page := (draft := reading(shard.view)).range(start, end, READ_AT_ONCE, layout.Session):
            found = {key.removeprefix(layout.SESSIONS): session for key, session in page}
            for identifier in [each for each, session in found.items() if _is_left_over(draft, each, session)]:
                await self._cluster.require(shard, DeleteMqttSession(identifier))
            start = page[-1][0] + b"\0"
            await self._cluster.query_slice.pause()
        self._searched_index = newest.index


def _is_left_over(draft: Draft, identifier: bytes, session: layout.Session) -> bool:
    """A session that was last opened before state machine version 12 does not name its user, and stays."""
    name = session.principal
    if not name:
        return False
    user, ids = draft.get(keys.user_key(name), UserState), [deletions.id_of_name(draft, session.tenant, name)]
    if user is not None and user.created_ms:
        ids.append(user.id)
    return all(session_id(name, each, session.client_id) != identifier for each in ids)
