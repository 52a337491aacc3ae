"""Runs a call on the right node: follows redirects, and retries across leader changes until the caller's deadline."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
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

RETRYING_S_DEFAULT, RETRYING_S_MAX = 10.0, 30.0
"""How long a call is retried without a deadline, and at most. A shard remembers a frame for 60 s."""
MARGIN_S = 0.05
"""Retrying ends this long before the deadline, so that the client gets our error instead of its own timeout."""
PAUSE_S_MIN, PAUSE_S_MAX = 0.01, 0.2
CUT_OFF_S = 3.0
"""How long a call is retried on a server that is cut off from the leader, so that its client can try another server.
It exceeds the default election timeout, so a node that still names a leader by then has heard from that leader."""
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
        loop = asyncio.get_running_loop()
        left_s = time_left_s()
        cut_off_time = loop.time() + CUT_OFF_S
        until = loop.time() + (RETRYING_S_DEFAULT if left_s is None else min(left_s - MARGIN_S, RETRYING_S_MAX))
        pause_s, answer_s = PAUSE_S_MIN, ANSWER_S_MIN if operation.retry else ANSWER_S_MAX
        redirect, silent, is_uncertain, is_probing = "", set[str](), False, False
        while True:
            node, is_redirected = redirect or self._first_choice(shard, silent, asks_peer=is_probing), bool(redirect)
            started, wait_s = loop.time(), PROBE_S if is_probing and operation.retry else answer_s
            try:
                watched = shard if operation.retry else None
                return await self.call_node(node, operation, positional, named, wait_s, watched)
            except Refused as error:
                is_transient = error.name in TRANSIENT or isinstance(error, Unreachable)
                if is_transient and shard is not None:
                    self._directory.redirected(shard, error.leader)
                if loop.time() - started >= wait_s:
                    silent, answer_s = silent | {node}, 2 * answer_s
                may_repeat = error.row.definite or operation.retry
                if not is_transient or not may_repeat or loop.time() + pause_s >= until:
                    raise _final(operation, error, is_uncertain) from None
                is_uncertain |= not error.row.definite
                is_late = loop.time() >= cut_off_time
                if is_late and (reason := self._why_cut_off(shard, error, silent)):
                    raise _final(operation, Refused(Error.NOT_LEADER, reason), is_uncertain) from None
                # Only a peer can tell a long election from a leader that this node does not hear.
                is_probing = is_late and not is_probing and self._local is not None and self._is_unled(shard, error)
                # Never two redirects in a row: during an election, nodes may point at each other.
                redirect = "" if redirect or is_probing else error.leader
            # A call that a new leader has woken goes to that leader at once. After a redirect, the directory may
            # merely still name the node that sent the redirect.
            if not redirect and (is_redirected or shard is None or (self._directory.leader(shard) or node) == node):
                pause_s = await self._pause(shard, pause_s)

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
        peers, is_unled = self._rpc.peers(), self._is_unled(shard, error)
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
        if self._directory.is_outdated(node):
            raise Refused(Error.UPGRADE_UNFINISHED, f"{node} does not serve forwarded calls")
        try:
            async with self._waits.timeout(shard, node, answer_s):
                return await self._rpc.call(node, operation.name, signature_of(operation.handler), *positional, **named)
        except TimeoutError:
            raise Refused(Error.OUTCOME_UNKNOWN, f"{node} did not answer in time") from None

    def _first_choice(self, shard: int | None, silent: set[str], *, asks_peer: bool) -> str:
        """Return the leader, or a node that may know it: preferably none that has left this call unanswered."""
        leader = "" if shard is None else self._directory.leader(shard)
        if leader:
            return leader
        if self._local is not None and not (asks_peer and self._rpc.peers()):
            return self._local.node
        peers = [peer for peer in self._rpc.peers() if peer not in silent] or self._rpc.peers()
        return peers[next(self.rotation) % len(peers)] if peers else "any node"


def _final(operation: Operation, error: Refused, is_uncertain: bool) -> Refused:
    """Return the error for the client. It must not claim that nothing happened if an earlier attempt may have."""
    cause = f"{error.name}: {error.detail}" if error.detail else error.name
    has_changed = operation.handler in _FRAME_HANDLERS and error.name in _CHANGED_MEANWHILE
    if (
        is_uncertain
        and error.row.definite
        and (error.row.retryable or error.name == Error.DEADLINE_PASSED or has_changed)
    ):
        return Refused(Error.OUTCOME_UNKNOWN, f"a retry ended with {cause}", retry_after_ms=error.retry_after_ms)
    if is_uncertain and error.name not in _DECIDED:
        # The earlier attempt may be what caused this rejection.
        error.row = error.row._replace(definite=False)
    if isinstance(error, Unreachable):
        return Refused(Error.NOT_LEADER, f"no link to {error.detail}")
    if error.name == Error.NOT_LEADER:
        # The client relies on this address alone, so it gets no other.
        return Refused(Error.NOT_LEADER, error.detail)
    return error
