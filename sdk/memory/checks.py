"""Schedules the checks of transactions in doubt, with the server's backoff but without jitter.

The instance that prepared a transaction is asked while it has a session. Once it has had none for `orphan_after_ms`,
any producer of the group is asked.
"""

from collections import deque

from msgspec.structs import replace

from tallymq.memory.state import PRINCIPAL, State
from tallymq.memory.streams import ReplyQueue
from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.proto.broker_logic.decoding import answer_of
from tallymq.proto.broker_logic.encoding import check_message
from tallymq.proto.broker_logic.translation import check_of
from tallymq.txn.messages.check_backoff import back_off_ms, unknown_wait_ms
from tallymq.txn.model.answers import HalfInfo
from tallymq.txn.model.commands import CheckSent, Decide, Decision, RecordChecks
from tallymq.txn.queries import lookup

AT_ONCE = 256
BUDGET = 128
"""The most unanswered checks per session."""
BUSY_WAIT_MS = 1_000
NO_JITTER = 1.0
INSTANCES_MAX = 10_000


class Session:
    """One producer's check session."""

    def __init__(self, state: State, checks: Checks, replies: ReplyQueue) -> None:
        self._state = state
        self._checks = checks
        self._replies = replies
        self._number = 0
        self._open: dict[int, HalfInfo] = {}
        self.hello: messaging_pb2.SessionHello | None = None

    @property
    def is_open(self) -> bool:
        """Whether the hello has arrived."""
        return self.hello is not None

    @property
    def asked(self) -> int:
        """The number of unanswered checks."""
        return len(self._open)

    @property
    def who(self) -> str:
        """The producer's description, in the server's format."""
        assert self.hello is not None
        client = f" ({self.hello.client})" if self.hello.client else ""
        return f"instance {self.hello.instance:016x} at {self._state.node}{client}"

    def belongs_to(self, group: str, instance: int = 0) -> bool:
        """Return whether the session belongs to this group and, if given, this instance."""
        hello = self.hello
        return hello is not None and hello.producer_group == group and instance in {0, hello.instance}

    def has_open_check(self, half: HalfInfo) -> bool:
        """Return whether a check of this half batch is unanswered."""
        return any((asked.index, asked.batch) == (half.index, half.batch) for asked in self._open.values())

    def received(self, raw: bytes) -> None:
        """Handle the hello or an answer."""
        request = messaging_pb2.SessionRequest.FromString(raw)
        if request.HasField("hello"):
            self.hello = request.hello
            self._replies.send(
                frames_pb2.SessionReply(
                    welcome=messaging_pb2.SessionWelcome(node=self._state.node, cluster=self._state.node)
                )
            )
            self._checks.joined(self)
        elif request.HasField("answer"):
            asked = self._open.pop(request.answer.check, None)
            if asked is not None:
                self._answered(asked, *answer_of(request.answer))
            if not self._open:
                self._checks.resume()

    def left(self) -> None:
        """Reschedule the unanswered checks for after the orphan delay."""
        self._checks.left(self)
        for asked in self._open.values():
            self._reschedule(asked, self._state.orphan_after_ms)
        self._open.clear()

    def ask(self, half: HalfInfo) -> None:
        """Send a check."""
        assert self.hello is not None
        self._number += 1
        self._open[self._number] = half
        body = self._state.shard.read(half.reference) if self.hello.wants_records else None
        check = replace(check_of(self._state.shard.number, half, body), number=self._number)
        self._replies.send(frames_pb2.SessionReply(check=check_message(check)))

    def _answered(self, asked: HalfInfo, commit: int, roll_back: int) -> None:
        assert self.hello is not None
        if commit | roll_back:
            decision = Decision(asked.index, asked.batch, asked.instance, asked.sequence, commit, roll_back)
            self._state.apply(Decide(self.hello.producer_group, PRINCIPAL, f"check {self.who}", (decision,)))
        if asked.transactions_in_doubt & ~(commit | roll_back):
            self._reschedule(asked, unknown_wait_ms(NO_JITTER), answered=True)

    def _reschedule(self, asked: HalfInfo, wait_ms: int, *, answered: bool = False) -> None:
        due_ms = self._state.now_ms + wait_ms
        again = CheckSent(asked.index, asked.batch, due_ms, counted=False, answered=answered)
        self._state.apply(RecordChecks((again,)))


class Checks:
    """The check sessions and their schedule."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._began_ms = state.now_ms
        self._sessions: deque[Session] = deque()
        self._left_ms: dict[int, int] = {}
        self._joined_ms: dict[str, int] = {}
        self._deferred: set[tuple[int, int]] = set()
        """The half batches whose check was put off because all sessions were busy."""

    @property
    def asked(self) -> int:
        """The number of unanswered checks."""
        return sum(session.asked for session in self._sessions)

    def sessions_of(self, group: str) -> int:
        """Return how many sessions a producer group has."""
        return sum(session.belongs_to(group) for session in self._sessions)

    def joined(self, session: Session) -> None:
        """Add a session, and repeat its group's unanswered checks at once."""
        self._sessions.append(session)
        assert session.hello is not None
        # The group's backoff restarts now.
        self._joined_ms[session.hello.producer_group] = self._state.now_ms
        after = (0, 0)
        while page := lookup.halves(self._state.shard.view, after, True, AT_ONCE):
            after = (page[-1].index, page[-1].batch)
            unanswered = [
                half for half in page if half.producer_group == session.hello.producer_group and half.unanswered
            ]
            self._record([self._ask(half) for half in unanswered])

    def left(self, session: Session) -> None:
        """Remove a session."""
        if session in self._sessions and session.hello is not None:
            self._sessions.remove(session)
            self._left_ms[session.hello.instance] = self._state.now_ms
            while len(self._left_ms) > INSTANCES_MAX:
                del self._left_ms[next(iter(self._left_ms))]

    def resume(self) -> None:
        """Make the deferred checks due. The clock may be stopped, and the broker must not seem idle before them."""
        self._record([CheckSent(*half, self._state.now_ms, counted=False) for half in sorted(self._deferred)])
        self._deferred.clear()

    def ask_due(self) -> bool:
        """Send the checks that are due. Return whether there were any."""
        due = lookup.checks_due(self._state.shard.view, self._state.now_ms, AT_ONCE)
        return self._record([self._ask(half) for half in due])

    def _record(self, checks: list[CheckSent]) -> bool:
        if checks:
            self._state.apply(RecordChecks(tuple(checks)))
        return bool(checks)

    def _ask(self, half: HalfInfo) -> CheckSent:
        """Send a check if a session is available, and return when to check again."""
        now_ms = self._state.now_ms
        self._deferred.discard((half.index, half.batch))
        candidates = [session for session in self._sessions if session.belongs_to(half.producer_group, half.instance)]
        if not candidates:
            wait_ms = self._left_ms.get(half.instance, self._began_ms) + self._state.orphan_after_ms - now_ms
            if wait_ms > 0:
                return CheckSent(half.index, half.batch, now_ms + wait_ms, counted=False)
            candidates = [session for session in self._sessions if session.belongs_to(half.producer_group)]
        ready = [session for session in candidates if session.asked < BUDGET]
        if candidates and not ready:
            self._deferred.add((half.index, half.batch))
            return CheckSent(half.index, half.batch, now_ms + BUSY_WAIT_MS, counted=False)
        who = half.asked if ready else ""
        if ready and not any(session.has_open_check(half) for session in candidates):
            ready[0].ask(half)
            who = ready[0].who
            # Round robin.
            self._sessions.rotate(-1)
        since_ms = max(half.prepared_ms, self._joined_ms.get(half.producer_group, 0) if candidates else 0)
        return CheckSent(half.index, half.batch, now_ms + back_off_ms(since_ms, now_ms, NO_JITTER), asked=who)
