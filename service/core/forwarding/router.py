"""Runs a call on the right node: follows redirects, and retries across leader changes until the caller's deadline.

A frame without an identity gets one before its first attempt, so every write can be repeated while its shard changes
leaders. `OVERLOADED` and `DISK_FULL` go to the client at once, as backpressure.

A long election is worth waiting for, but a partition is not. So a node that has found no leader for 3 s asks a peer.
The node gives up if that peer names a leader, or if the node reaches no majority. It does not forward the call through
the peer, because clients have to handle the loss of a node anyway.
"""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from itertools import count
from typing import Any

from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.forwarding.codec import signature_of
from tallymq.service.core.forwarding.directory import Directory
from tallymq.service.core.forwarding.leader_waits import LeaderWaits
from tallymq.service.core.forwarding.rpc import Rpc, Unreachable
from tallymq.service.core.lifecycle import time_left_s
from tallymq.service.core.messaging import Messaging
from tallymq.service.core.operations.calls import Calls
from tallymq.service.core.operations.model import METADATA, SHARD, Operation

RETRYING_S_DEFAULT = 10.0
"""How long a call without a deadline is retried."""
RETRYING_S_MAX = 30.0
"""How long any call is retried at most. A shard remembers a frame for 60 s."""
MARGIN_S = 0.05
"""Retrying ends this long before the deadline, so that the client gets our error instead of its own timeout."""
PAUSE_S_MIN = 0.01
PAUSE_S_MAX = 0.2
CUT_OFF_S = 3.0
"""How long a call is retried on a server that is cut off from the leader, so that its client can try another server.
It exceeds the default election timeout, so a node that still names a leader by then has heard from that leader."""
KNOWN_CUT_OFF_S = 0.25
"""The same on a gateway that has lacked the leader for longer than an election. A balancer may choose that gateway
several times in a row, so each try must cost little. The short wait still paces clients that retry without a pause."""
PROBE_S = 1.0
"""How long a node without a leader waits for a peer that may know one."""
ANSWER_S_MIN = 2.0
"""An idempotent call is sent again after this long without an answer, because a frozen leader keeps its link for a
while. The time doubles, because a slow leader must not get more work."""
ANSWER_S_MAX = 120.0
"""The wait for any other call: above the longest that a node holds one."""

TRANSIENT = frozenset(
    {
        Error.NOT_LEADER,
        Error.SHUTTING_DOWN,
        Error.SHARD_STOPPED,
        Error.METADATA_BEHIND,
        Error.TOPIC_NOT_READY,
        Error.OUTCOME_UNKNOWN,
    }
)
"""Errors that an election or a moment's wait ends. Others, such as OVERLOADED, go to the client at once."""
_FRAME_HANDLERS = (Messaging.publish, Messaging.prepare)
_CHANGED_MEANWHILE = frozenset(
    {
        *(Error.UNKNOWN_TOPIC, Error.TOPIC_DELETING, Error.UNKNOWN_QUEUE, Error.QUEUE_COUNT_CHANGED),
        *(Error.SEVERAL_SHARDS, Error.TOPIC_ORDER_CHANGED, Error.KEY_MISSING),
        *(Error.UPGRADE_UNFINISHED, Error.JOINT_UNSUPPORTED, Error.UNAUTHENTICATED, Error.PERMISSION_DENIED),
    }
)
"""Errors that can reject the retry of a frame although an earlier attempt has stored it."""
_DECIDED = frozenset({Error.ALREADY_COMMITTED, Error.ALREADY_ROLLED_BACK})
"""These prove that no attempt took effect, because the first decision is final."""


class GaveUp(Refused):
    """The error of a call at a gateway that is known to be cut off from its leader. Another server may do better."""


class _Target(Enum):
    """Where an attempt goes."""

    KNOWN_LEADER = auto()
    """To the leader in the directory, or else to a node that may know the leader."""
    REDIRECT = auto()
    """To the node that the last error named. Never twice in a row: in an election, nodes may point at each other."""
    PROBE = auto()
    """To a peer. Only a peer can tell a long election from a leader that this node does not hear."""


class _Attempts:
    """The attempts of one call: how long each may take, whether another may follow, and what the client is told."""

    def __init__(self, operation: Operation) -> None:
        self._operation = operation
        self._now = asyncio.get_running_loop().time
        self._began = self._now()
        left_s = time_left_s()
        self._until = self._began + (RETRYING_S_DEFAULT if left_s is None else min(left_s - MARGIN_S, RETRYING_S_MAX))
        self._answer_s = ANSWER_S_MIN if operation.retry else ANSWER_S_MAX
        self._answer_deadline = 0.0
        self._is_uncertain = False
        """Whether an earlier attempt may have taken effect."""
        self.pause_s = PAUSE_S_MIN
        self.silent: set[str] = set()
        """The nodes that have left an attempt unanswered."""

    def has_lasted(self, seconds: float) -> bool:
        """Return whether the call has been failing for so long."""
        return self._now() >= self._began + seconds

    def begin(self, target: _Target) -> float:
        """Begin an attempt, and return how many seconds it may take."""
        wait_s = PROBE_S if target is _Target.PROBE and self._operation.retry else self._answer_s
        self._answer_deadline = self._now() + wait_s
        return wait_s

    def failed(self, node: str, error: Refused) -> None:
        """Record a failed attempt. Raises Refused if no other attempt may follow."""
        may_repeat = error.row.definite or self._operation.retry
        if not _is_transient(error) or not may_repeat or self._now() + self.pause_s >= self._until:
            raise self.final(error) from None
        self._is_uncertain |= not error.row.definite
        if self._now() >= self._answer_deadline:
            self.silent.add(node)
            self._answer_s *= 2

    def final(self, error: Refused) -> Refused:
        """Return the error for the client. It must not claim that nothing happened if an earlier attempt may have."""
        cause = f"{error.name}: {error.detail}" if error.detail else error.name
        has_changed = self._operation.handler in _FRAME_HANDLERS and error.name in _CHANGED_MEANWHILE
        if (
            self._is_uncertain
            and error.row.definite
            and (error.row.retryable or error.name == Error.DEADLINE_PASSED or has_changed)
        ):
            return Refused(Error.OUTCOME_UNKNOWN, f"a retry ended with {cause}", retry_after_ms=error.retry_after_ms)
        if self._is_uncertain and error.name not in _DECIDED:
            # The earlier attempt may be what caused this rejection.
            error.row = error.row._replace(definite=False)
        if isinstance(error, Unreachable):
            return Refused(Error.NOT_LEADER, f"no link to {error.detail}")
        if error.name == Error.NOT_LEADER:
            # The client relies on this address alone, so it gets no other.
            return Refused(Error.NOT_LEADER, error.detail)
        return error


class Router:
    """Runs operations on any node. `local` runs them on this one, and is None on a gateway."""

    def __init__(self, directory: Directory, rpc: Rpc, local: Calls | None) -> None:
        self._directory = directory
        self._rpc = rpc
        self._local = local
        self._waits = LeaderWaits(directory)
        self.rotation = count()
        """Spreads work that any of several nodes can do."""

    async def call(
        self, shard: int | None, operation: Operation, positional: Sequence[object], named: Mapping[str, object]
    ) -> Any:  # noqa: ANN401 - the operation's own
        """Run an operation where its row says. Without a shard, any node is asked first. Raises Refused."""
        if operation.on is METADATA:
            shard = METADATA_SHARD
        elif operation.on is SHARD and shard is None:
            shard = operation.bind(positional, named).get("shard")
        attempts = _Attempts(operation)
        target = _Target.KNOWN_LEADER
        node = self._choose_node(shard, target, attempts.silent)
        watched = shard if operation.retry else None
        while True:
            try:
                return await self.call_node(node, operation, positional, named, attempts.begin(target), watched)
            except Refused as error:
                if shard is not None and _is_transient(error):
                    self._directory.redirected(shard, error.leader)
                attempts.failed(node, error)
                previous = target
                target = self._next_target(shard, previous, error, attempts)
                if target is _Target.REDIRECT:
                    node = error.leader
                    continue
            # A call that a new leader has woken goes to that leader at once. After a redirect, the directory may
            # merely still name the node that sent the redirect.
            if previous is _Target.REDIRECT or shard is None or (self._directory.leader(shard) or node) == node:
                attempts.pause_s = await self._pause(shard, attempts.pause_s)
            node = self._choose_node(shard, target, attempts.silent)

    def _next_target(self, shard: int | None, previous: _Target, error: Refused, attempts: _Attempts) -> _Target:
        """Return where a call goes after a transient error. Raises Refused if this server is cut off."""
        # A call without a shard needs any node, and a gateway that reaches none lacks the metadata leader too.
        is_known = self._local is None and self._directory.cut_off_shards([METADATA_SHARD if shard is None else shard])
        if attempts.has_lasted(KNOWN_CUT_OFF_S if is_known else CUT_OFF_S):
            if reason := self._why_cut_off(shard, error, attempts.silent):
                final = attempts.final(Refused(Error.NOT_LEADER, reason))
                raise GaveUp(final.name, final.detail) if is_known else final from None
            if previous is not _Target.PROBE and self._local is not None and self._is_unled(shard, error):
                return _Target.PROBE
        if error.leader and previous is not _Target.REDIRECT:
            return _Target.REDIRECT
        return _Target.KNOWN_LEADER

    async def _pause(self, shard: int | None, pause_s: float) -> float:
        """Wait for `pause_s`, or until the shard has a new leader. Return the length of the next pause."""
        with suppress(TimeoutError):
            async with self._waits.timeout(shard, "", PAUSE_S_MAX + pause_s):
                await asyncio.sleep(pause_s)
                return min(2 * pause_s, PAUSE_S_MAX)
        return PAUSE_S_MIN

    def _is_unled(self, shard: int | None, error: Refused) -> bool:
        """Return whether this server knows no leader for a call that has failed with `error`."""
        if shard is not None:
            return not self._directory.leader(shard)
        return isinstance(error, Unreachable) or (error.name == Error.NOT_LEADER and not error.leader)

    def _why_cut_off(self, shard: int | None, error: Refused, silent: set[str]) -> str:
        """Return why an election cannot help a failed call at this server, or "" if an election may still help."""
        peers = self._rpc.peers()
        if self._local is None and not peers:
            return "this gateway has no link to any node"
        is_unled = self._is_unled(shard, error)
        is_elsewhere = error.leader and (self._local is None or error.leader != self._local.node)
        if is_elsewhere and (is_unled or error.leader not in peers):
            return f"this server is cut off from the leader, {error.leader}"
        if is_unled and not self._directory.is_enough(len({*peers} - silent)):
            return "this server reaches too few nodes"
        return ""

    def at(self, node: str, answer_s: float = ANSWER_S_MAX, *, while_leading: int | None = None) -> Calls:
        """Return the operations of one node, which are neither redirected nor retried.

        A call ends with OUTCOME_UNKNOWN if the shard `while_leading` gets another leader.
        """
        return Calls(node, partial(self.call_node, node, answer_s=answer_s, shard=while_leading))

    async def call_node(
        self,
        node: str,
        operation: Operation,
        positional: Sequence[object],
        named: Mapping[str, object],
        answer_s: float = ANSWER_S_MAX,
        shard: int | None = None,
    ) -> Any:  # noqa: ANN401 - the operation's own
        """Run an operation once on the named node, and stop waiting if `shard` gets another leader. Raises Refused."""
        if self._local is not None and node == self._local.node:
            return await self._local.run(operation, positional, named)
        try:
            async with self._waits.timeout(shard, node, answer_s):
                return await self._rpc.call(node, operation.name, signature_of(operation.handler), *positional, **named)
        except TimeoutError:
            raise Refused(Error.OUTCOME_UNKNOWN, f"{node} did not answer in time") from None

    def _choose_node(self, shard: int | None, target: _Target, silent: set[str]) -> str:
        """Return the leader, or a node that may know it: preferably none that has left this call unanswered."""
        leader = "" if shard is None else self._directory.leader(shard)
        if leader:
            return leader
        if self._local is not None and not (target is _Target.PROBE and self._rpc.peers()):
            return self._local.node
        peers = [peer for peer in self._rpc.peers() if peer not in silent] or self._rpc.peers()
        return peers[next(self.rotation) % len(peers)] if peers else "any node"


def _is_transient(error: Refused) -> bool:
    return error.name in TRANSIENT or isinstance(error, Unreachable)
