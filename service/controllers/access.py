"""Keeps a node's authorizer current, and carries out a recovery that was requested through its data directory."""

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import cast

import structlog

from tallymq.proto.access_keys import RECOVERY_ERROR_FILE, RECOVERY_FILE, read_recovery
from tallymq.service.core.access.authorizer import SYSTEM, Authorizer
from tallymq.service.core.admin.access.users import AccessAdmin
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding.codec import Signature
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.service.core.operations.calls import Calls
from tallymq.service.core.queries.replica_queries import access_revision
from tallymq.service.core.tasks import Tasks
from tallymq.txn.model.access import AccessKey

CHECK_S = 1.0
UNCONFIRMED_S = 0.1
ANSWER_S = 1.0
METHOD = "access.known_revision"

log = structlog.get_logger("tallymq.service.controllers.access")


class PolicyKeeper:
    """Tells the authorizer which revision of the access state it must have, and ends calls whose tokens expire.

    A replica that is level with its leader has the newest revision. One that lags asks the leader, so that it goes on
    serving as long as it has missed no change of the access state.

    Other shards can have leaders while the metadata shard has none. A node that starts then asks its peers. Those that
    have kept running serve by their last policy anyway, so it is safe to serve by one that is no older.
    """

    def __init__(self, cluster: Cluster, authorizer: Authorizer, rpc: Rpc) -> None:
        self._cluster = cluster
        self._authorizer = authorizer
        self._rpc = rpc
        rpc.register(METHOD, SIGNATURE, lambda _peer: self.known_revision())
        authorizer.refresh(cluster.metadata.view)
        self._tasks = Tasks(lambda error: log.error("keeping the policy current failed", exc_info=error))

    def start(self) -> None:
        """Hold back calls until the policy is known to be current, and keep checking."""
        self._authorizer.await_confirmation(self._is_level, is_alone=not self._cluster.host.connected_peers())
        self._tasks.start(self._run())

    def stop(self) -> None:
        """Stop checking."""
        self._tasks.cancel()

    async def known_revision(self) -> int | None:
        """Answer a peer that starts while the metadata shard has no leader."""
        return self._authorizer.known_revision()

    def _is_level(self) -> bool:
        metadata = self._cluster.metadata
        # A leader's log has every committed entry, and ends with the no-op of its term or a later one.
        return metadata.is_following or (metadata.is_leader and metadata.applied_index >= metadata.last_index - 1)

    async def _run(self) -> None:
        pause_s = UNCONFIRMED_S
        while True:
            with suppress(Refused, TimeoutError):
                async with asyncio.timeout(ANSWER_S):
                    self._authorizer.confirm(await self._newest_revision())
                pause_s = CHECK_S
            if not self._authorizer.is_confirmed and not self._cluster.metadata.leader:
                await self._ask_peers()
            self._authorizer.open_calls.recheck(expiring_only=True)
            await asyncio.sleep(pause_s)

    async def _ask_peers(self) -> None:
        answers = await asyncio.gather(*map(self._revision_of, self._rpc.peers()))
        revisions = [each for each in answers if each is not None]
        if revisions and not self._authorizer.is_confirmed:
            self._authorizer.confirm(max(revisions))

    async def _revision_of(self, peer: str) -> int | None:
        with suppress(Refused, TimeoutError):
            async with asyncio.timeout(ANSWER_S):
                return cast("int | None", await self._rpc.call(peer, METHOD, SIGNATURE))
        return None

    async def _newest_revision(self) -> int:
        metadata = self._cluster.metadata
        if self._is_level() or (metadata.is_leader and self._authorizer.is_confirmed):
            return self._authorizer.policy.revision
        return await self._cluster.query_leader(access_revision, metadata)


SIGNATURE = Signature(PolicyKeeper.known_revision)


class Recovery:
    """Looks for the file that `tallymq auth recover` writes, and deletes it once the administrator has the new key."""

    def __init__(self, data_directory: Path, call: Calls) -> None:
        self._request = data_directory / RECOVERY_FILE
        self._error = data_directory / RECOVERY_ERROR_FILE
        self._call = call

    async def run(self) -> None:
        """Serve requests until cancelled. One that cannot be served for lack of a leader is retried."""
        while True:
            await asyncio.sleep(CHECK_S)
            # In a thread, because a hung disk must not stop the event loop.
            with suppress(OSError):
                await self._serve(await asyncio.to_thread(self._request.read_bytes))

    async def _serve(self, content: bytes) -> None:
        try:
            name, key_id, digest = read_recovery(content)
            await self._call(AccessAdmin.recover_administrator, SYSTEM, name, AccessKey(key_id, digest))
            log.warning("an administrator was recovered through the data directory", user=name, key=key_id)
        except Refused as refused:
            if refused.row.retryable:
                return
            await self._reject(refused.message)
        except ValueError:
            await self._reject(f"{RECOVERY_FILE} is malformed.")
        await asyncio.to_thread(self._request.unlink)

    async def _reject(self, reason: str) -> None:
        log.error("the recovery of an administrator failed", reason=reason)
        await asyncio.to_thread(self._error.write_text, reason)
