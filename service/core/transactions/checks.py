"""Transaction checks: connects producer sessions to the shards' check schedulers, and applies the answers.

A check goes to the instance that prepared the half batch, on whichever node it has a session. Once that instance has
had no session for the orphan grace period, any producer of its group is asked. A half batch is never dropped: it is
checked with growing backoff until it is decided.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from random import Random

import structlog

from tallymq.proto.broker_logic.model import SessionOptions
from tallymq.service.core.alarm import PerShard
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.tasks import Tasks
from tallymq.service.core.transactions.check_forwarder import CheckForwarder
from tallymq.service.core.transactions.producers import AnySession, CheckQueue, OpenCheck, Producers, describe
from tallymq.service.core.transactions.session_failover import SessionFailover
from tallymq.service.core.transactions.sessions import Session, Sessions, check_options
from tallymq.service.core.transactions.shard_checks import ShardChecks
from tallymq.service.observability.metrics import Metrics
from tallymq.txn.model.commands import Decide, Decision
from tallymq.txn.model.outcomes import Decided

log = structlog.get_logger("tallymq.service.core.transactions.checks")


class Checks:
    """The local and remote producer sessions, and the check scheduler of every shard."""

    def __init__(
        self,
        cluster: Cluster,
        sessions: Sessions,
        producers: Producers,
        metrics: Metrics,
        random: Random,
        *,
        grace_ms: int,
        budget: int,
        reserved_interval_ms: int = 0,
    ) -> None:
        self.sessions = sessions
        self.producers = producers
        self.forwarder = CheckForwarder(
            lambda node, payload: cluster.host.send_to_service(node, payload),
            sessions,
            producers,
            self._answered,
            self._ended,
            random,
        )
        self._cluster = cluster
        self._metrics = metrics
        self._budget = budget
        self.shards = PerShard(
            cluster.shards,
            lambda shard: ShardChecks(cluster, shard, producers, metrics, random, grace_ms, reserved_interval_ms),
        )
        self._failover = SessionFailover(producers, lambda asked: self.shards[asked.shard].failed_over(asked))
        producers.on_asked = self._failover.asked
        producers.on_closed = self._failover.forget
        producers.on_opened = self._opened
        producers.on_emptied = self._emptied
        producers.on_capacity = self._capacity_freed
        self._tasks = Tasks(lambda error: log.error("check task failed", exc_info=error))

    def stop(self) -> None:
        """Stop forwarding checks, and cancel the decisions that are being stored."""
        self._tasks.cancel()
        self._failover.stop()
        self.forwarder.close()

    def due(self, shard: int, check_queue: CheckQueue, due_ms: int) -> None:
        """Note that a check of a shard becomes due at `due_ms`."""
        self.shards[shard].due(check_queue, due_ms)

    def began_to_lead(self, shard: int) -> None:
        """Start scheduling the checks of a shard whose leader this node has become."""
        self.shards[shard].began_to_lead()

    @contextmanager
    def session(self, principal: str, options: SessionOptions) -> Iterator[Session]:
        """Register a producer's session, here and with the other nodes, until the block ends. Raises Refused."""
        check_options(options)
        session = Session(options, principal, self._cluster.node, self._budget)
        self.sessions.add(session)
        session.on_capacity = lambda: self.producers.capacity_freed(session)
        session.on_answer = lambda asked, commit, roll_back: self._answered(session, asked, commit, roll_back)
        session.on_end = self._ended
        self.producers.add(session)
        self.forwarder.changed(session)
        try:
            yield session
        finally:
            self.sessions.remove(session)
            self.producers.remove(session)
            self.forwarder.changed(session)
            session.close()

    def _opened(self, session: AnySession) -> None:
        self._failover.fail_over(session)
        for shard in self.shards.values():
            shard.opened(session.check_queue, is_poll=session.is_poll)

    def _emptied(self, check_queue: CheckQueue) -> None:
        for shard in self.shards.values():
            shard.emptied(check_queue)

    def _capacity_freed(self, check_queue: CheckQueue) -> None:
        for shard in self.shards.values():
            shard.capacity_freed(check_queue)

    def _ended(self, asked: OpenCheck, is_closed: bool) -> None:
        """Handle a check that timed out or was dismissed, or whose session closed."""
        was_missed = self.producers.done(asked)
        if is_closed:
            self.shards[asked.shard].left(asked)
        elif was_missed:
            self.shards[asked.shard].again(asked)

    def _answered(
        self, session: AnySession, asked: OpenCheck, commit: int, roll_back: int
    ) -> asyncio.Future[None] | None:
        self._failover.forget(session)
        self.producers.done(asked)
        if asked.bits & ~(commit | roll_back):
            self._metrics.checks_answered.labels("unknown").inc()
            self.shards[asked.shard].unknown(asked)
        if commit | roll_back:
            return self._tasks.start(self._decide(session, asked, commit, roll_back))
        return None

    async def _decide(self, session: AnySession, asked: OpenCheck, commit: int, roll_back: int) -> None:
        decision = Decision(asked.index, asked.batch, asked.instance, asked.sequence, commit, roll_back)
        command = Decide(*session.check_queue, f"check {describe(session)}", (decision,))
        try:
            result = await self._cluster.require(self._cluster.shards[asked.shard], command)
        except Refused as refused:
            # Debug level: a shard may reject every answer for days, and its scheduler already logs why.
            log.debug("answer to a check was not stored", shard=asked.shard, error=refused.name)
            self.shards[asked.shard].not_stored(asked)
            return
        if isinstance(result, Decided) and result.outcomes[0].refusal is not None:
            log.debug("answer to a check was not stored", shard=asked.shard, error=result.outcomes[0].refusal.value)
            return
        self._metrics.checks_answered.labels("commit").inc(commit.bit_count())
        self._metrics.checks_answered.labels("roll_back").inc(roll_back.bit_count())
