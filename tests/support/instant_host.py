"""A host without log, disk or peers, whose proposals the real state machine applies at once to a sorted dict.

This is the test double for `Log.propose`. A test can make it a follower, or make proposals fail as overloaded or with
an unknown outcome.
"""

import asyncio
import hashlib
from collections.abc import Callable, Sequence

import google_crc32c

from tallymq.raftlog import errors
from tallymq.raftlog.apply.proposals import Part
from tallymq.raftlog.maintenance.disk_speed import DiskStatus
from tallymq.raftlog.membership import Change, ChangeRejection, Membership, Place, changed, initial_configuration
from tallymq.raftlog.node.proposal_future import Answer
from tallymq.raftlog.node.shard import LeaderHint
from tallymq.raftlog.settings import Member
from tallymq.raftlog.transport.framing import SERVICE_BYTES_MAX
from tallymq.txn import machine
from tallymq.txn.model.commands import Command, CompactDeadLetters, Entry, Prepare, Publish, StoreCopies
from tallymq.txn.model.outcomes import Result
from tallymq.txn.model.types import STATE_MACHINE_VERSION, Delete, Effect, Put, Reference
from tests.support.view import SortedView


class InstantClock:
    """A shard's time that never steps, and so needs no state machine version."""

    records_steps = True
    unrecorded = last_step = None
    error_ms = idle_ms = 0

    def __init__(self, shard: InstantShard) -> None:
        self._shard = shard

    @property
    def recorded_ms(self) -> int:
        return self._shard.clock_ms

    def cutoff_ms(self, age_ms: int) -> int:
        return self._shard.clock_ms - age_ms

    def follow(self, time_ms: int | None) -> None:
        pass

    def correct(self) -> int:
        return 0

    adopt_clocks = correct


class InstantShard:
    """A shard that completes each proposal in the next event loop iteration."""

    def __init__(self, number: int, node: str, host: InstantHost) -> None:
        self.number = number
        self.leader = node
        self.term = 1
        self.view = SortedView()
        self.health = "ok"
        self.applied_index = 0
        self.stamped_ms = 0
        self.commands: list[Command] = []
        self.fail_next: list[Exception] = []
        self._bodies: dict[tuple[int, int], bytes] = {}
        self._host = host
        self.base_index = 0
        self.waiting_bytes = 0
        self.transfer_refusals: list[ChangeRejection] = []
        self.configuration = initial_configuration(
            tuple(Place(each.node, each.node, each.host, each.port) for each in host.members)
        )
        self.is_configuration_applied = True
        self.caught_up: set[str] = set()
        self.has_unapplied_entries = False
        self.changes: list[Change] = []
        self.leader_hint = LeaderHint()
        self.clock = InstantClock(self)

    @property
    def voters(self) -> tuple[str, ...]:
        return tuple(place.node for place in self.configuration.voters)

    @voters.setter
    def voters(self, nodes: Sequence[str]) -> None:
        self.configuration = initial_configuration(tuple(Place(node, node, "127.0.0.1", 7071) for node in nodes))

    @property
    def learners(self) -> tuple[str, ...]:
        return tuple(place.node for place in self.configuration.learners)

    def has_caught_up(self, node: str) -> bool:
        return node in self.caught_up

    def change_members(self, change: Change) -> asyncio.Future[ChangeRejection | None]:
        """Apply a membership change at once, with the real validation."""
        self.changes.append(change)
        future: asyncio.Future[ChangeRejection | None] = asyncio.get_running_loop().create_future()
        self.applied_index += 1
        after = changed(self.configuration, change, self.applied_index)
        future.set_result(after if isinstance(after, ChangeRejection) else None)
        if not isinstance(after, ChangeRejection):
            self.configuration = after
            self._host.tell_members(self.number)
        return future

    def peer_progress(self) -> tuple[()]:
        return ()

    @property
    def is_leader(self) -> bool:
        return self.leader == self._host.node

    @property
    def is_following(self) -> bool:
        return bool(self.leader) and not self.is_leader and not self.has_unapplied_entries

    @property
    def clock_ms(self) -> int:
        return max(self.stamped_ms, self._host.now_ms())

    @property
    def commit_index(self) -> int:
        return self.applied_index

    @property
    def last_index(self) -> int:
        return self.applied_index

    def piggyback(self, command: Command) -> asyncio.Future[Result]:
        return self.propose(command)

    def propose(self, command: Command, bodies: Sequence[bytes] = ()) -> asyncio.Future[Result]:
        if not self.is_leader:
            raise errors.NotLeader(self.leader)
        if self.fail_next and not isinstance(self.fail_next[0], errors.OutcomeUnknown):
            raise self.fail_next.pop(0)
        future = Answer()
        result = self._apply(command, bodies)
        failure = self.fail_next.pop(0) if self.fail_next else None
        asyncio.get_running_loop().call_soon(self._settle, future, result, failure)
        return future

    def propose_joined(self, whole: Command, parts: Sequence[Part]) -> asyncio.Future[Sequence[Result]]:
        """Give each command an entry. A failure after the first command leaves the outcome of all unknown."""
        proposed = [self.propose(*parts[0])]
        future = Answer()

        def settle(all_done: asyncio.Future[list[Result]]) -> None:
            failure = all_done.exception()
            self._settle(future, None if failure else all_done.result(), failure)

        try:
            proposed += [self.propose(*part) for part in parts[1:]]
        except errors.RaftLogError as error:
            future.set_exception(errors.OutcomeUnknown(str(error)))
        else:
            asyncio.gather(*proposed).add_done_callback(settle)
        return future

    def read_barrier(self) -> asyncio.Future[None]:
        if not self.is_leader:
            raise errors.NotLeader(self.leader)
        asked: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        asyncio.get_running_loop().call_soon(asked.set_result, None)
        return asked

    def transfer(self, to_node: str = "") -> asyncio.Future[ChangeRejection | None]:
        done: asyncio.Future[ChangeRejection | None] = asyncio.get_running_loop().create_future()
        refusal = self.transfer_refusals.pop(0) if self.transfer_refusals else None
        if refusal is None:
            others = [node for node in self.voters if node != self._host.node]
            self._host.lead(self.number, to_node or others[0])
        done.set_result(refusal)
        return done

    def read(self, reference: Reference) -> bytes:
        body = self._bodies[reference.index, reference.batch]
        assert google_crc32c.value(body) == reference.crc32c
        return body

    def digest(self) -> str:
        """Return a hash of the whole state, to show that nothing changed."""
        digest = hashlib.sha256()
        for key, value in self.view.items():
            digest.update(b"%d %d " % (len(key), len(value)) + key + value)
        return digest.hexdigest()

    def _apply(self, command: Command, bodies: Sequence[bytes]) -> Result:
        self.applied_index += 1
        self.stamped_ms = max(self.stamped_ms, self._host.now_ms())
        self.commands.append(command)
        if isinstance(command, Publish | Prepare | StoreCopies | CompactDeadLetters):
            assert len(bodies) == len(command.batches)
            for number, (batch, body) in enumerate(zip(command.batches, bodies, strict=True)):
                assert batch.length == len(body)
                self._bodies[self.applied_index, number] = bytes(body)
        entry = Entry(self.applied_index, self.stamped_ms, (command,))
        results, effects = machine.apply(self.view, entry, metadata_shard=self.number == 0)
        self.view.fold(effects)
        notices = [effect for effect in effects if not isinstance(effect, Put | Delete)]
        if notices:
            asyncio.get_running_loop().call_soon(self._host.notify, self.number, notices)
        return results[0]

    def _settle(self, future: asyncio.Future[Result], result: Result, failure: Exception | None) -> None:
        if future.done():
            return
        if failure is None:
            future.set_result(result)
        else:
            future.set_exception(failure)


class NoLog:
    """The log statistics of a host that has no log."""

    log_bytes = freed_bytes = start_read_bytes = compacted_bytes = damaged_segment = 0
    read_bytes = damaged_bodies = finished_ms = repaired_bodies = 0


class InstantHost:
    """All shards of one node."""

    reclaiming = scrubbing = snapshots = NoLog()

    def __init__(
        self,
        node: str = "node-1",
        shard_count: int = 4,
        now_ms: Callable[[], int] | None = None,
        members: Sequence[Member] = (),
    ) -> None:
        self.node = node
        self.members = members or (Member(node, "127.0.0.1", 7071),)
        self.now_ms = now_ms or _wall_clock_ms
        self.shards = {number: InstantShard(number, node, self) for number in range(shard_count)}
        self.listener = None
        self.stopped = False
        self.write_error = None
        self.rejects_new_replicas = False
        self.peers: tuple[Member, ...] = ()
        self.free_bytes = 1 << 30
        self.disk_status = DiskStatus()
        self.log_bytes = 0
        self.state_bytes = 0
        self.connected: frozenset[str] = frozenset()
        self.rules: dict[str, int] = {}
        self.is_removed = False
        self.admitting: set[str] = set()
        self.holding: set[str] = set()
        self.advertised: dict[str, tuple[str, str]] = {}
        self.services_told: dict[str, list[bytes]] = {}
        self.service_bytes_max = SERVICE_BYTES_MAX

    def reached(self, node: str) -> tuple[str, str]:
        return self.advertised.get(node, ("", ""))

    def machine_version_of(self, node: str) -> int:
        return self.rules.get(node, STATE_MACHINE_VERSION) if node in self.connected else 0

    def holds_upgrades(self, node: str) -> bool:
        return node in self.holding

    def directory_of(self, shard: int, node: str) -> bytes:
        return bytes(16)

    def use_partial_replication(self) -> None:
        """Do nothing: no replica has files to discard."""

    def admits(self, node: str) -> bool:
        return node in self.admitting & self.connected

    def set_admits(self, node: str, *, admits: bool) -> None:
        self.admitting = self.admitting | {node} if admits else self.admitting - {node}

    def membership(self, shard: int) -> Membership:
        if self.node in self.shards[shard].voters:
            return "voter"
        return "learner" if self.node in self.shards[shard].learners else "none"

    def connected_peers(self) -> frozenset[str]:
        return self.connected

    def send_to_service(self, peer: str, payload: bytes) -> bool:
        if peer not in self.services_told or len(payload) > self.service_bytes_max:
            return False
        self.services_told[peer].append(payload)
        return True

    def use_tls(self, accepting, dialling) -> None:
        """There are no peer connections."""

    def revoke(self, is_revoked, leaving) -> None:
        """Peers have no certificates."""

    def set_peers(self, members: Sequence[Member]) -> None:
        self.peers = tuple(members)

    def tell_members(self, shard: int) -> None:
        if self.listener is not None and not self.stopped:
            asyncio.get_running_loop().call_soon(self.listener.membership_changed, shard)

    def notify(self, shard: int, notices: Sequence[Effect]) -> None:
        if self.listener is not None and not self.stopped:
            self.listener.effects(shard, notices)

    def lead(self, shard: int, leader: str) -> None:
        """Make `leader`, which may be this node, the leader of a shard in a new term."""
        was_leader = self.shards[shard].is_leader
        self.shards[shard].leader = leader
        self.shards[shard].term += 1
        if self.listener is not None and self.shards[shard].is_leader != was_leader:
            self.listener.leadership(shard, not was_leader)
        if self.listener is not None and leader:
            self.listener.leader_changed(shard)

    def digest(self) -> tuple[str, ...]:
        """Return a hash of the state of each shard."""
        return tuple(shard.digest() for shard in self.shards.values())

    async def stop(self) -> None:
        self.stopped = True


def _wall_clock_ms() -> int:
    import time

    return time.time_ns() // 1_000_000
