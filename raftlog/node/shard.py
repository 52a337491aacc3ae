"""The service's interface to one shard: propose commands, read applied state, and change leadership or members."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Protocol, cast

import google_crc32c

from tallymq.raftlog.apply.proposals import Body, Part, Proposal, Proposals, command_bytes, proposal_bytes
from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.apply.shard_clock import ShardClock
from tallymq.raftlog.apply.timestamps import Timestamps
from tallymq.raftlog.errors import (
    Accepts,
    BodyDamaged,
    BodyRemoved,
    DiskFull,
    NotLeader,
    OutcomeUnknown,
    Overloaded,
    RaftLogError,
    ShardStopped,
)
from tallymq.raftlog.membership import (
    DIRECTORY_BYTES,
    AddLearner,
    Bind,
    Change,
    ChangeRejection,
    Configuration,
    node_of,
)
from tallymq.raftlog.node.proposal_future import Answer
from tallymq.raftlog.raft.consensus import Consensus, Done, ProposalKind, ProposalOutcome, ReadKind
from tallymq.raftlog.raft.progress import PeerProgress
from tallymq.raftlog.settings import METADATA_SHARD, PAYLOAD_BYTES_MAX
from tallymq.raftlog.transport.codec import encode_entry
from tallymq.raftlog.wal.log import NodeLog
from tallymq.txn.model.commands import Command, StepTime
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import Result
from tallymq.txn.model.types import PACKED_ENTRIES_VERSION, Batch, Reference, View
from tallymq.txn.queries.apply_cost import estimate_cost

GROUP_COMMIT_BYTES_MAX = 4 * 1024 * 1024
"""Limit on what one shard appends per group commit: enough to keep a disk busy without monopolizing the loop."""
PIGGYBACK_S_MAX = 0.02
"""How long a piggybacked command waits for another proposal before it gets an entry of its own."""
OK = "ok"

Caller = asyncio.Future[Result]


class ShardOwner(Protocol):
    """The part of the host that a shard handle uses."""

    @property
    def write_error(self) -> RaftLogError | None:
        """The error with which the node currently rejects proposals, or None."""

    def wake(self, shard: int | None = None) -> None:
        """Schedule a group commit step."""

    def proposed(self, shard: int) -> None:
        """Note that the shard has queued proposals."""

    def directory_of(self, shard: int, node: str) -> bytes:
        """Return the data directory ID to which the shard may bind a connected node; b"" if unknown."""

    def configured(self, shard: int) -> None:
        """Note that the shard's configuration may have changed. Also called while the shard is being constructed."""


class LeaderHint:
    """The announced leader of a shard that has no replica on this node, and so sends this node no heartbeats.

    An announcement holds until another announcement for the same or a later term arrives, or the leader disconnects.
    """

    def __init__(self) -> None:
        self.leader = ""
        """The node that last announced its leadership; "" if unknown."""
        self.term = 0

    def leads(self, node: str, term: int) -> None:
        """Record that `node` leads in `term`. Announcements for earlier terms are ignored."""
        if term >= self.term:
            self.leader, self.term = node, term

    def gone(self, node: str) -> None:
        """Forget a disconnected leader and its term. It announces itself again when it reconnects."""
        if self.leader == node:
            self.leader, self.term = "", 0


class MemberChanges:
    """Submits one shard's membership changes, and binds its members to their data directories.

    Bootstrap members come from settings, which do not identify a disk. The leader binds each bootstrap member to the
    directory that the member reports once it is connected, except during a leadership transfer. Changes requested while
    a bind is in flight are queued rather than rejected, because their callers do not know about the bind.

    `ended` is called on the loop when a change finishes, and `wake` when there is a change to write.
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
        """Bind the unbound members whose directory is known.

        `directory_of(node)` returns b"" for an unknown directory.
        """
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
        asyncio.get_running_loop().call_soon(self._resume, outcome.kind is ProposalKind.APPLIED)

    def _resume(self, is_bound: bool) -> None:
        waiting, self._waiting = self._waiting or [], None
        for change, done in waiting:
            self.ask(change, done)
        if is_bound:
            # Only on success: a rejected bind would be retried at once and rejected again.
            self._ended()


class ShardHandle:
    """One shard on this node. Call all methods on the event loop."""

    def __init__(
        self,
        owner: ShardOwner,
        consensus: Consensus,
        replica: Replica,
        log: NodeLog,
        stamps: Timestamps,
        proposals: Proposals[Caller],
    ) -> None:
        self.number = number = consensus.shard
        self._owner = owner
        self._consensus = consensus
        self._replica = replica
        self._log = log
        self._stamps = stamps
        self.clock = ShardClock(stamps, replica)
        self._proposals = proposals
        self.changes = MemberChanges(consensus, lambda: owner.configured(number), lambda: owner.wake(number))
        self.on_damaged: Callable[[Reference], None] = lambda reference: None
        """Called when `read` finds a damaged batch, so that the host can repair it."""
        self.leader_hint = LeaderHint()
        self._appended: dict[int, list[Proposal[Caller]]] = {}
        self._entries = 0
        self._pauses = 0
        self._may_pack = False
        """Whether every member is known to read entries of format 2. That never ends."""
        self._piggyback_timer: asyncio.TimerHandle | None = None

    @property
    def is_leader(self) -> bool:
        """Whether this node leads the shard and has applied every previously acknowledged entry."""
        return self._consensus.is_ready

    @property
    def is_following(self) -> bool:
        """Whether another node leads the shard and this replica lacks at most the newest entries."""
        return self._consensus.is_following

    @property
    def is_held(self) -> bool:
        """Whether this node is a member of the shard. If not, it knows only what other nodes announce."""
        return self._consensus.membership != "none"

    @property
    def leader(self) -> str:
        """The name of the leader's node, or "" if unknown."""
        # A new replica hears from its leader long before it learns the configuration.
        return node_of(self._consensus.leader) or self.leader_hint.leader

    @property
    def configuration(self) -> Configuration:
        """The latest configuration known to this node."""
        return self._consensus.configuration

    @property
    def is_configuration_applied(self) -> bool:
        """Whether the latest known configuration is applied, so that no membership change is in progress."""
        return self._consensus.configuration_index <= self._consensus.applied_index

    def has_caught_up(self, node: str) -> bool:
        """On the leader, return whether the replica on `node` is current enough to be promoted."""
        return self._consensus.has_caught_up(self.configuration.member_on(node))

    @property
    def term(self) -> int:
        """The current term."""
        return self._consensus.term if self.is_held else max(self._consensus.term, self.leader_hint.term)

    @property
    def commit_index(self) -> int:
        """The highest index known to be durable on a majority."""
        return self._consensus.commit_index

    @property
    def applied_index(self) -> int:
        """The highest index applied on this node."""
        return self._consensus.applied_index

    @property
    def last_index(self) -> int:
        """The index of the last entry in the local log."""
        return self._consensus.last_index

    @property
    def base_index(self) -> int:
        """The index up to which the local log has been compacted."""
        return self._consensus.base_index

    @property
    def voters(self) -> tuple[str, ...]:
        """The voters' node names, sorted."""
        return tuple(sorted(place.node for place in self._consensus.configuration.voters))

    @property
    def learners(self) -> tuple[str, ...]:
        """The learners' node names, sorted."""
        return tuple(sorted(place.node for place in self._consensus.configuration.learners))

    def peer_progress(self) -> tuple[PeerProgress, ...]:
        """Return the progress of the other replicas, by node name. Empty unless this node leads."""
        return tuple(replace(replica, member=node_of(replica.member)) for replica in self._consensus.peer_progress())

    @property
    def health(self) -> str:
        """The string "ok", or the reason why the shard is unavailable on this node."""
        return self._consensus.health

    @property
    def clock_ms(self) -> int:
        """The timestamp, in Unix milliseconds, of an entry appended now. Wall clock jumps barely affect it."""
        return self._stamps.next_ms()

    @property
    def view(self) -> View:
        """The applied state, including effects not yet written to RocksDB."""
        return self._replica.view

    @property
    def waiting_bytes(self) -> int:
        """The size of all queued and in-flight proposals."""
        return self._proposals.held_bytes

    def propose(self, command: Command, bodies: Sequence[Body] = ()) -> Caller:
        """Propose a command.

        Args:
            command: The command to replicate.
            bodies: One body per batch of the command, in order, with the length and checksum that the batch states.

        Returns:
            A future for the state machine's result, set once the entry is committed and applied. It fails with
                OutcomeUnknown, or with one of the errors below if the command was definitely not stored.

        Raises:
            NotLeader, Overloaded, DiskFull, ShardStopped: The command was definitely not stored.
            ValueError: The bodies do not match the batches, or the command is too large.
        """
        caller = self._enqueue(command, bodies)
        self._owner.proposed(self.number)
        return caller

    def propose_joined(self, whole: Command, parts: Sequence[Part]) -> asyncio.Future[Sequence[Result]]:
        """Propose small commands of one kind for one entry. The future has a result for each, or fails for all.

        `whole` has the batches or decisions of all `parts`, so that it is measured in their place. It is not stored.
        Raises the errors of `propose`, and also Overloaded if the parts do not fit one entry.
        """
        self._require_accepted(whole)
        size = command_bytes(whole) + len(parts) * command_bytes(parts[0][0])
        size += sum([batch.length for batch in getattr(whole, "batches", ())])
        self._require_capacity(size)
        cost = estimate_cost(self.view, whole, self.applied_index)
        if not self._proposals.fits_one_entry(len(parts), size, cost):
            raise Overloaded(f"{len(parts)} joined commands do not fit one entry")
        caller = Answer()
        self._proposals.add(whole, (), caller, size, cost, parts)
        self._owner.proposed(self.number)
        return cast("asyncio.Future[Sequence[Result]]", caller)

    def piggyback(self, command: Command) -> Caller:
        """Like `propose`, but wait up to `PIGGYBACK_S_MAX` to share the next proposal's entry. Order is kept."""
        caller = self._enqueue(command, ())
        if self._piggyback_timer is None:
            self._piggyback_timer = caller.get_loop().call_later(PIGGYBACK_S_MAX, self._owner.proposed, self.number)
        return caller

    def _enqueue(self, command: Command, bodies: Sequence[Body]) -> Caller:
        self._require_accepted(command)
        size = _checked_bytes(command, bodies)
        # Check this first: estimating the apply cost reads the state, which is wasted on a rejected proposal.
        self._require_capacity(size)
        caller = Answer()
        self._proposals.add(command, bodies, caller, size, estimate_cost(self.view, command, self.applied_index))
        return caller

    def _require_accepted(self, command: Command) -> None:
        rejection = self._rejection()
        if rejection is not None and not (isinstance(rejection, DiskFull) and is_admitted(command, rejection.taken)):
            raise rejection

    def _require_capacity(self, size: int) -> None:
        if not self._proposals.has_capacity(size):
            raise Overloaded(f"{self._proposals.held_bytes} bytes are waiting to be stored in shard {self.number}")

    def read_barrier(self) -> asyncio.Future[None]:
        """Return a future that completes once `view` reflects every write acknowledged before this call (ReadIndex).

        Concurrent callers share one heartbeat round. Raises ShardStopped or NotLeader; the future can also fail with
        these or with Overloaded. All are definite, since nothing is written.
        """
        rejection = self._rejection()
        if rejection is not None and not isinstance(rejection, DiskFull):
            raise rejection
        caller: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._consensus.read_index(partial(self._answer_read, caller))
        self._owner.wake(self.number)
        return caller

    def _answer_read(self, caller: asyncio.Future[None], kind: ReadKind) -> None:
        if caller.done():
            return
        if kind is ReadKind.READY:
            caller.set_result(None)
        elif kind is ReadKind.OVERLOADED:
            caller.set_exception(Overloaded(f"too many reads are waiting in shard {self.number}"))
        else:
            caller.set_exception(self._not_leader_error())

    def transfer(self, to_node: str = "") -> asyncio.Future[ChangeRejection | None]:
        """Transfer leadership to `to_node`, or to the most up-to-date voter if it is "".

        The future gives None on success, or the reason for failure. Queued proposals wait meanwhile. They proceed here
        if the transfer fails, and get NotLeader (definite) if it succeeds.
        """
        caller: asyncio.Future[ChangeRejection | None] = asyncio.get_running_loop().create_future()
        member = self.configuration.member_on(to_node) if to_node else self._consensus.best_successor
        self._consensus.transfer(member, lambda rejection: None if caller.done() else caller.set_result(rejection))
        self._owner.wake(self.number)
        return caller

    def change_members(self, change: Change) -> asyncio.Future[ChangeRejection | None]:
        """Propose a membership change. The future gives None once it is committed, or the reason for its rejection.

        If the future raises OutcomeUnknown, check the next leader's `configuration` and retry if necessary.
        """
        caller: asyncio.Future[ChangeRejection | None] = asyncio.get_running_loop().create_future()
        if isinstance(change, AddLearner) and not change.directory:
            # Bind the learner now, so that another machine with the same name is never mistaken for it.
            change = replace(change, directory=self._owner.directory_of(self.number, change.node))
        self.changes.ask(change, partial(self._answer_change, caller))
        return caller

    def _answer_change(self, caller: asyncio.Future[ChangeRejection | None], outcome: ProposalOutcome) -> None:
        if caller.done():
            return
        if outcome.kind is ProposalKind.UNKNOWN:
            caller.set_exception(self._failure(outcome.kind))
        else:
            caller.set_result(cast("ChangeRejection", outcome.result) if outcome.kind is ProposalKind.REFUSED else None)

    def read(self, reference: Reference) -> bytes:
        """Return a batch's bytes after verifying their checksum.

        Raises BodyDamaged if they are unreadable or corrupt. That starts a repair from the peers, so a later call may
        succeed.
        """
        try:
            return self._read(reference)
        except BodyRemoved:
            raise
        except BodyDamaged:
            self.on_damaged(reference)
            raise

    def _read(self, reference: Reference) -> bytes:
        try:
            data = self._log.read_slice(self.number, reference.index, reference.start, reference.length)
        except (LookupError, OSError) as error:
            raise BodyDamaged(f"entry {reference.index} of shard {self.number} cannot be read: {error}") from error
        if len(data) != reference.length or google_crc32c.value(data) != reference.crc32c:
            raise BodyDamaged(f"batch {reference.batch} of entry {reference.index} of shard {self.number} is damaged")
        return data

    @property
    def callers(self) -> tuple[int, int]:
        """The number of queued commands and their size in bytes."""
        return len(self._proposals), self._proposals.waiting_bytes

    def gather(self) -> bool:
        """Batch queued proposals into entries and append them. Return whether any remain queued."""
        if self._piggyback_timer is not None:
            self._piggyback_timer.cancel()
            self._piggyback_timer = None
        if not self._consensus.is_leader:
            # Leadership can end before it was ever announced, with proposals queued in the meantime.
            self.lost_leadership()
        taken_bytes = 0
        while self._proposals and taken_bytes < GROUP_COMMIT_BYTES_MAX and self._may_append():
            taken = self._proposals.take()
            taken_bytes += sum([proposal.size for proposal in taken])
            self._append(taken)
        return bool(self._proposals)

    def _may_append(self) -> bool:
        return self._consensus.is_ready and not self._consensus.is_transferring and not self._pauses

    def pause(self) -> None:
        """Keep proposals queued until each call of `pause` has been matched by a call of `resume`."""
        self._pauses += 1

    def resume(self) -> None:
        """Undo one `pause`."""
        self._pauses -= 1
        self._owner.wake(self.number)

    def lost_leadership(self) -> None:
        """Reject all queued proposals. The error is definite, because none of them was appended."""
        self.refuse_waiting(self._not_leader_error())

    def _not_leader_error(self) -> RaftLogError:
        # A replica that is being rebuilt answers like any follower, since another node serves the shard.
        return ShardStopped(self.health) if self._consensus.is_stopped else NotLeader(self.leader)

    def refuse_waiting(self, error: RaftLogError) -> None:
        """Fail all proposals that have not been appended."""
        for proposal in self._proposals.withdraw():
            _fail(proposal.waiter, error)

    def abandon(self, reason: str) -> None:
        """Fail all proposals at shutdown: with ShardStopped if still queued, and with OutcomeUnknown if appended."""
        self.refuse_waiting(ShardStopped(reason))
        for entry in list(self._appended):
            for proposal in self._appended.pop(entry):
                _fail(proposal.waiter, OutcomeUnknown(reason))

    def _rejection(self) -> RaftLogError | None:
        if self._consensus.is_stopped:
            return ShardStopped(self.health)
        rejection = self._owner.write_error
        if rejection is not None and not isinstance(rejection, DiskFull):
            return rejection
        if not self._consensus.is_leader:
            return NotLeader(self.leader)
        return rejection

    def _append(self, taken: list[Proposal[Caller]]) -> None:
        try:
            payload = self._encode(taken)
        except (ValueError, TypeError, OverflowError) as error:
            # Encode the commands separately, so that one command with an out-of-range value does not fail the others.
            if len(taken) > 1:
                for proposal in taken:
                    self._append([proposal])
            else:
                self._proposals.release(taken)
                _fail(taken[0].waiter, ValueError(f"this command cannot be stored: {error}"))
            return
        self._entries += 1
        self._appended[self._entries] = taken
        # Every node reads topics, groups and nodes from its own metadata replica, so such changes are never deferred.
        may_wait = self.number != METADATA_SHARD or all(each.command.may_defer_replication for each in taken)
        answer = partial(self._answer, self._entries, self.clock.unrecorded)
        self._consensus.propose((payload,), answer, may_wait=may_wait)

    def _encode(self, proposals: list[Proposal[Caller]]) -> bytes:
        joined = [part for each in proposals for part in each.parts or ((each.command, each.bodies),)]
        if self.clock.unrecorded is not None:
            joined.insert(0, (self.clock.unrecorded, ()))
        if not self._may_pack:
            self._may_pack = reading(self.view).machine_version() >= PACKED_ENTRIES_VERSION
        # Join once here; the log and the followers' messages then share these bytes.
        payload = b"".join(encode_entry(self._stamps.next_ms(), joined, may_pack=self._may_pack))
        if len(payload) > PAYLOAD_BYTES_MAX:
            # An entry larger than a peer frame could never be replicated and would block all later entries.
            raise ValueError(f"its entry would have {len(payload)} bytes; the limit is {PAYLOAD_BYTES_MAX}")
        return payload

    def _answer(self, entry: int, step: StepTime | None, outcome: ProposalOutcome) -> None:
        taken = self._appended.pop(entry, None)
        if taken is None:
            return
        self._proposals.release(taken)
        if outcome.kind is ProposalKind.APPLIED:
            results = cast("Sequence[Result]", outcome.result)
            if step is not None:
                results = results[1:]
                if self.clock.unrecorded is step:
                    self.clock.unrecorded = None
            start = 0
            for proposal in taken:
                end = start + (len(proposal.parts) or 1)
                if not proposal.waiter.done():
                    proposal.waiter.set_result(cast("Result", results[start:end]) if proposal.parts else results[start])
                start = end
            return
        for proposal in taken:
            _fail(proposal.waiter, self._failure(outcome.kind))

    def _failure(self, kind: ProposalKind) -> RaftLogError:
        if kind is ProposalKind.NOT_LEADER:
            return NotLeader(self.leader)
        if kind is ProposalKind.OVERLOADED:
            return Overloaded(f"shard {self.number} has too many unapplied entries")
        return OutcomeUnknown(f"shard {self.number} lost its leader while this request was being stored")


def is_admitted(command: Command, taken: Accepts) -> bool:
    """Return whether a node that is low on disk space still accepts `command`."""
    return not command.adds_data if taken is Accepts.KNOWN else taken is Accepts.FREEING and command.frees_space


def _fail(caller: Caller, error: Exception) -> None:
    if not caller.done():
        caller.set_exception(error)


def _checked_bytes(command: Command, bodies: Sequence[Body]) -> int:
    batches: Sequence[Batch] = getattr(command, "batches", ())
    if [batch.length for batch in batches] != [len(body) for body in bodies]:
        raise ValueError("the bodies do not match the command's batches")
    size = proposal_bytes(command, bodies)
    if size > PAYLOAD_BYTES_MAX:
        raise ValueError(f"a command with its bodies may have at most {PAYLOAD_BYTES_MAX} bytes")
    return size
