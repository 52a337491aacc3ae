"""Changes of one shard's members as a node asks for them: those that others wish, and whose directory each member has.

Rule 1: on the leader a member whose data directory is not known is bound to the one that it shows, as soon as it is
connected: founders are named by settings, which say nothing of a disk. While it hands over that waits.
Rule 2: what others wish meanwhile waits for that, and is not refused for it: they know nothing of it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from tallymq.raftlog.membership import DIRECTORY_BYTES, Bind, Change
from tallymq.raftlog.raft.consensus import Consensus, Done, ProposalKind, ProposalOutcome


class MemberChanges:
    """Submits one shard's membership changes, and binds its members to their data directories.

    Bootstrap members come from settings, which do not identify a disk. The leader binds each one to the directory it
    reports once it is connected, except during a leadership transfer. Changes requested while a bind is in flight are
    queued rather than rejected, because their callers do not know about the bind.

    `ended` is called on the loop when a change finishes, and `wake` when there is one to write.
    """

    def __init__(self, consensus: Consensus, ended: Callable[[], None], wake: Callable[[], None]) -> None:
        self._consensus = consensus
        self._ended = ended
        self._wake = wake
        self._waiting: list[tuple[Change, Done]] | None = None

    def ask(self, change: Change, done: Done) -> None:
        """Request a membership change. `done` is called as for `Consensus.propose_configuration`."""
        if self._waiting is not None:
            self._waiting.append((change, done))
        else:
            self._consensus.propose_configuration(change, partial(self._asked, done))
            self._wake()

    def maybe_bind(self, directory_of: Callable[[str], bytes]) -> None:
        """Bind the unbound members whose directory is known. `directory_of(node)` returns b"" if it is not."""
        consensus = self._consensus
        is_settled = consensus.configuration_index <= consensus.applied_index
        if self._waiting is not None or not is_settled or not consensus.is_ready or consensus.is_transferring:
            return
        unbound = [place for place in consensus.configuration.places if not place.directory]
        shown = {place.member: directory_of(place.node) for place in unbound}
        # One malformed directory ID would get the whole entry rejected.
        found = {member: directory for member, directory in shown.items() if len(directory) == DIRECTORY_BYTES}
        if found:
            self._waiting = []
            consensus.propose_configuration(Bind(found), self._bound)
            self._wake()

    def _asked(self, done: Done, outcome: ProposalOutcome) -> None:
        done(outcome)
        self._ended()

    def _bound(self, outcome: ProposalOutcome) -> None:
        # Submit the queued changes in the next loop iteration, to avoid re-entering Raft.
        asyncio.get_running_loop().call_soon(self._go_on, outcome.kind is ProposalKind.APPLIED)

    def _go_on(self, is_bound: bool) -> None:
        waiting, self._waiting = self._waiting or [], None
        for change, done in waiting:
            self.ask(change, done)
        if is_bound:
            # Only on success: a rejected bind would be retried at once and rejected again.
            self._ended()
