"""Runs a call on the right node: follows redirects, and retries across leader changes until the caller's deadline."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import count
from typing import Any

from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.forwarding.codec import signature_of
from tallymq.service.core.forwarding.directory import Directory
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
UNLINKED_S = 3.0
"""How long a call is retried on a gateway that reaches no node at all, so that its client can try another."""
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
        until = loop.time() + (RETRYING_S_DEFAULT if left_s is None else min(left_s - MARGIN_S, RETRYING_S_MAX))
        pause_s, answer_s = PAUSE_S_MIN, ANSWER_S_MIN if operation.retry else ANSWER_S_MAX
        redirect, silent, is_uncertain, linked = "", "", False, loop.time()
        while True:
            node = redirect or self._first_choice(shard, silent)
            started = loop.time()
            try:
                return await self.call_node(node, operation, positional, named, answer_s)
            except Refused as error:
                is_transient = error.name in TRANSIENT or isinstance(error, Unreachable)
                if is_transient and shard is not None:
                    self._directory.redirected(shard, error.leader)
                may_repeat = error.row.definite or operation.retry
                if not isinstance(error, Unreachable) or self._local is not None or self._rpc.peers():
                    linked = loop.time()
                if not is_transient or not may_repeat or loop.time() + pause_s >= min(until, linked + UNLINKED_S):
                    raise _final(operation, error, is_uncertain) from None
                is_uncertain |= not error.row.definite
                # Never two redirects in a row: during an election, nodes may point at each other.
                redirect = "" if redirect else error.leader
            if loop.time() - started >= answer_s:
                silent, answer_s = silent or node, 2 * answer_s
            if not redirect:
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, PAUSE_S_MAX)

    def at(self, node: str, answer_s: float = ANSWER_S_MAX) -> Calls:
        """Return the operations of one node, which are neither redirected nor retried."""
        return Calls(node, partial(self.call_node, node, answer_s=answer_s))

    async def call_node(
        self,
        node: str,
        operation: Operation,
        positional: Sequence[object],
        named: Mapping[str, object],
        answer_s: float = ANSWER_S_MAX,
    ) -> Any:  # noqa: ANN401 - the operation's own
        """Run an operation once on the named node. Raises Refused."""
        if self._local is not None and node == self._local.node:
            return await self._local.run(operation, positional, named)
        if self._directory.is_outdated(node):
            raise Refused(Error.UPGRADE_UNFINISHED, f"{node} does not serve forwarded calls")
        try:
            async with asyncio.timeout(answer_s):
                return await self._rpc.call(node, operation.name, signature_of(operation.handler), *positional, **named)
        except TimeoutError:
            raise Refused(Error.OUTCOME_UNKNOWN, f"{node} did not answer within {answer_s:g} s") from None

    def _first_choice(self, shard: int | None, silent: str) -> str:
        """Return the leader, or a node that may know it. That is not the first that has left this call unanswered."""
        leader = "" if shard is None else self._directory.leader(shard)
        if leader:
            return leader
        if self._local is not None:
            return self._local.node
        peers = [peer for peer in self._rpc.peers() if peer != silent] or self._rpc.peers()
        return peers[next(self.rotation) % len(peers)] if peers else "any node"


def _final(operation: Operation, error: Refused, is_uncertain: bool) -> Refused:
    """Return the error for the client. It must not claim that nothing happened if an earlier attempt may have."""
    has_changed = operation.handler in _FRAME_HANDLERS and error.name in _CHANGED_MEANWHILE
    if (
        is_uncertain
        and error.row.definite
        and (error.row.retryable or error.name == Error.DEADLINE_PASSED or has_changed)
    ):
        return Refused(Error.OUTCOME_UNKNOWN, f"a retry ended with {error.name}", retry_after_ms=error.retry_after_ms)
    if is_uncertain and error.name not in _DECIDED:
        # The earlier attempt may be what caused this rejection.
        error.row = error.row._replace(definite=False)
    if isinstance(error, Unreachable):
        return Refused(Error.NOT_LEADER, f"no link to {error.detail}")
    if error.name == Error.NOT_LEADER:
        # The client relies on this address alone, so it gets no other.
        return Refused(Error.NOT_LEADER, error.detail)
    return error
