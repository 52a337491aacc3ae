"""Announces check sessions to other nodes, and forwards checks and answers between nodes.

Each node announces all its sessions to every peer as soon as the peer connects, so a shard's leader knows every
producer that any node can reach. Pending announcements are a set of session numbers, which stays bounded however slow
the connection is. A lost check is simply sent again on its schedule.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import islice
from random import Random

from tallymq.proto import relay_pb2
from tallymq.proto.broker_logic.encoding import check_message
from tallymq.proto.broker_logic.model import Check
from tallymq.proto.broker_logic.validation import bits_of, bits_to_bytes
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.transactions.check_messages import parse_check
from tallymq.service.core.transactions.producers import CheckQueue, CheckTimeout, OpenCheck, Producers
from tallymq.service.core.transactions.sessions import ANSWER_WAIT_S, Session, Sessions

ASKED_MAX = 16
"""The most checks that this node has in flight to one remote session.

Every node may send that many, so more checks can be queued at the session.
"""
ANNOUNCED_MAX = 500
"""The most sessions that one message announces."""
ANNOUNCE_PAUSE_S = 0.25
"""After an announcement, further ones wait this long and go together.

Each announcement makes every leader of the cluster look for checks, so a storm of clients would otherwise cost the
product of the clients and the shards. The pause is far below the second that a first check waits at least.
"""
LATE_MAX = 10_000
"""How many timed-out checks this node remembers, so that late answers can be matched to them."""
REPLIES_MAX = 4_096
"""The most replies that are queued for one slow connection.

The oldest reply is dropped first, because its check has timed out.
"""
REMOTE_MAX = 1_000_000
"""The most sessions that this node remembers for one peer."""
RETRY_S = 0.1
"""Delay before sending is retried on a congested connection."""


Send = Callable[[str, bytes], bool]
Answered = Callable[["RemoteSession", OpenCheck, int, int], "asyncio.Future[None] | None"]


class RemoteSession:
    """A session on another node."""

    is_here = False

    def __init__(self, node: str, opened: relay_pb2.Opened, forwarder: CheckForwarder) -> None:
        self.check_queue: CheckQueue = (opened.producer_group, opened.principal)
        self.instance = opened.instance
        self.wants_records = opened.wants_records
        self.is_poll = opened.is_poll
        self.client = opened.client
        self.node = node
        self.number = opened.session
        self.open = 0
        self.questions = set[int]()
        self.answers = 0
        self._checks_max = max(1, min(opened.checks_max, ASKED_MAX))
        self._forwarder = forwarder

    @property
    def has_capacity(self) -> bool:
        """Whether this node may send the session another check."""
        return self.open < self._checks_max

    def ask(self, asked: OpenCheck, check: Check) -> bool:
        """Forward a check to the session's node. Returns False if that node cannot be reached now."""
        return self._forwarder.question(self, asked, check)


@dataclass
class _Peer:
    """A peer's sessions, and what is still to be sent to it."""

    changed: set[int]
    replaces_all: bool = True
    replies: deque[relay_pb2.Reply] = field(default_factory=lambda: deque(maxlen=REPLIES_MAX))
    retry: asyncio.TimerHandle | None = None
    sessions: dict[int, RemoteSession] = field(default_factory=dict)


@dataclass
class _Question:
    session: RemoteSession
    asked: OpenCheck
    timeout: CheckTimeout
    timer: asyncio.TimerHandle


class CheckForwarder:
    """Exchanges session announcements, checks and answers with the peers."""

    def __init__(
        self,
        send: Send,
        sessions: Sessions,
        producers: Producers,
        answered: Answered,
        ended: Callable[[OpenCheck, bool], None],
        random: Random,
    ) -> None:
        self._send_to = send
        self._sessions = sessions
        self._producers = producers
        self._answered = answered
        self._ended = ended
        self._peers: dict[str, _Peer] = {}
        self._questions: dict[int, _Question] = {}
        self._late: dict[int, _Question] = {}
        self._random = random
        self._pause: asyncio.TimerHandle | None = None

    def close(self) -> None:
        """Cancel all timers."""
        if self._pause is not None:
            self._pause.cancel()
        for peer in self._peers.values():
            if peer.retry is not None:
                peer.retry.cancel()
        for question in self._questions.values():
            question.timer.cancel()

    # Connections

    def peer_connected(self, node: str) -> None:
        """Announce all local sessions to a peer."""
        self.peer_disconnected(node)
        self._peers[node] = _Peer(set(self._sessions.numbers()))
        self._flush(node)

    def peer_disconnected(self, node: str) -> None:
        """Drop a peer's sessions."""
        peer = self._peers.pop(node, None)
        if peer is None:
            return
        if peer.retry is not None:
            peer.retry.cancel()
        for session in list(peer.sessions.values()):
            self._forget(peer, session)

    def is_connected(self, node: str) -> bool:
        """Return whether a peer's service is connected."""
        return node in self._peers

    # Sessions

    def changed(self, session: Session) -> None:
        """Announce that a local session was opened or closed."""
        for peer in self._peers.values():
            peer.changed.add(session.number)
        # A poll may be over before the pause is.
        if session.is_poll:
            self._flush_all()
        elif self._pause is None:
            self._announce()

    def _announce(self) -> None:
        """Send the waiting announcements, if there are any, and pause."""
        self._pause = None
        if any(peer.changed for peer in self._peers.values()):
            self._flush_all()
            self._pause = asyncio.get_running_loop().call_later(ANNOUNCE_PAUSE_S, self._announce)

    def _flush_all(self) -> None:
        for node in self._peers:
            self._flush(node)

    def _flush(self, node: str) -> None:
        """Send the pending replies and announcements. Retry later if the connection is congested."""
        peer = self._peers.get(node)
        if peer is None or peer.retry is not None:
            return
        if not (self._send_replies(node, peer) and self._send_announcements(node, peer)):
            peer.retry = asyncio.get_running_loop().call_later(RETRY_S, self._retry, node, peer)

    def _send_replies(self, node: str, peer: _Peer) -> bool:
        """Send the queued replies, and return whether all were sent.

        Replies must go before announcements, because a peer ignores the answers of a session once it knows that the
        session is closed.
        """
        while peer.replies:
            if not self._send(node, relay_pb2.Relay(reply=peer.replies[0])):
                return False
            peer.replies.popleft()
        return True

    def _send_announcements(self, node: str, peer: _Peer) -> bool:
        while peer.changed or peer.replaces_all:
            numbers = list(islice(peer.changed, ANNOUNCED_MAX))
            changes = self._changes(numbers, replaces_all=peer.replaces_all)
            if not self._send(node, relay_pb2.Relay(session_changes=changes)):
                return False
            peer.replaces_all = False
            peer.changed.difference_update(numbers)
        return True

    def _retry(self, node: str, peer: _Peer) -> None:
        peer.retry = None
        if self._peers.get(node) is peer:
            self._flush(node)

    def _changes(self, numbers: list[int], *, replaces_all: bool) -> relay_pb2.SessionChanges:
        session_changes = relay_pb2.SessionChanges(replaces_all=replaces_all)
        for number in numbers:
            session = self._sessions.get(number)
            if session is None:
                session_changes.closed.append(number)
                continue
            session_changes.opened.add(
                session=number,
                producer_group=session.check_queue[0],
                principal=session.check_queue[1],
                instance=session.instance,
                wants_records=session.wants_records,
                client=session.client,
                checks_max=session.checks_max,
                is_poll=session.is_poll,
            )
        return session_changes

    def announced(self, node: str, session_changes: relay_pb2.SessionChanges) -> None:
        """Apply a connected peer's announcement of opened and closed sessions."""
        peer = self._peers[node]
        for number in list(peer.sessions) if session_changes.replaces_all else session_changes.closed:
            if number in peer.sessions:
                self._forget(peer, peer.sessions[number])
        for opened in session_changes.opened:
            if opened.session not in peer.sessions and len(peer.sessions) < REMOTE_MAX:
                peer.sessions[opened.session] = session = RemoteSession(node, opened, self)
                self._producers.add(session)

    def _forget(self, peer: _Peer, session: RemoteSession) -> None:
        del peer.sessions[session.number]
        self._producers.remove(session)
        for number in list(session.questions):
            self._gone(number)

    # Outgoing checks

    def question(self, session: RemoteSession, asked: OpenCheck, check: Check) -> bool:
        """Send a check to a remote session. Returns False if its node cannot be reached now."""
        # The number is random, so that a late answer to an earlier process of this node is not mistaken for an answer
        # to this check.
        number = self._random.getrandbits(64)
        encoded = check_message(check).SerializeToString()
        question = relay_pb2.Question(question=number, session=session.number, check=encoded)
        if not self._send(session.node, relay_pb2.Relay(question=question)):
            return False
        self._questions[number] = _Question(session, asked, CheckTimeout(session.answers), self._wait(number))
        session.questions.add(number)
        session.open += 1
        return True

    def _take(self, number: int) -> _Question | None:
        """Remove a check from the checks in flight, and return it."""
        found = self._questions.pop(number, None)
        if found is not None:
            found.session.questions.remove(number)
        return found

    def _wait(self, number: int) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(ANSWER_WAIT_S, self._timed_out, number)

    def _timed_out(self, number: int) -> None:
        """Handle a check's timeout. A later answer still counts."""
        found = self._questions[number]
        self._ended(found.asked, False)
        if found.timeout.lasts(found.session.answers):
            found.timer = self._wait(number)
            return
        self._take(number)
        self._late[number] = found
        if len(self._late) > LATE_MAX:
            del self._late[next(iter(self._late))]
        self._release(found.session)

    def _gone(self, number: int, *, is_closed: bool = True) -> None:
        found = self._take(number)
        if found is not None:
            found.timer.cancel()
            self._release(found.session)
            self._ended(found.asked, is_closed)

    def _release(self, session: RemoteSession) -> None:
        session.open -= 1
        self._producers.capacity_freed(session)

    def on_reply(self, node: str, reply: relay_pb2.Reply) -> None:
        """Handle a peer's reply to a forwarded check. Raises Refused if the reply is invalid."""
        found = self._questions.get(reply.question) or self._late.get(reply.question)
        if found is None or found.session.node != node:
            return
        if reply.outcome != relay_pb2.OUTCOME_ANSWERED:
            self._gone(reply.question, is_closed=reply.outcome != relay_pb2.OUTCOME_DISMISSED)
            return
        commit, roll_back = bits_of(reply.commit_bits, "commit_bits"), bits_of(reply.roll_back_bits, "roll_back_bits")
        if commit & roll_back or (commit | roll_back) & ~found.asked.bits:
            raise Refused(Error.UNKNOWN_CHECK, f"question {reply.question}")
        if self._take(reply.question) is None:
            del self._late[reply.question]
            # The late answer takes a slot again until it is stored.
            found.session.open += 1
        found.timer.cancel()
        found.session.answers += 1
        storing = self._answered(found.session, found.asked, commit, roll_back)
        if storing is None:
            self._release(found.session)
        else:
            storing.add_done_callback(lambda _: self._release(found.session))

    # Incoming checks

    def on_request(self, node: str, question: relay_pb2.Question) -> None:
        """Pass a peer's check to a local session. Raises DecodeError or Refused if it is invalid."""
        check = parse_check(question.check)
        session = self._sessions.get(question.session)
        if session is None:
            self._reply(node, question.question, relay_pb2.OUTCOME_GONE)
            return
        # The callbacks may live long, so they must not capture the message, which holds the records.
        number = question.question

        def on_answer(commit: int, roll_back: int) -> None:
            self._reply(node, number, relay_pb2.OUTCOME_ANSWERED, commit, roll_back)

        def on_end(is_closed: bool) -> None:
            if is_closed:
                self._reply(node, number, relay_pb2.OUTCOME_GONE)

        def on_dismiss() -> None:
            self._reply(node, number, relay_pb2.OUTCOME_DISMISSED)

        session.enqueue(check, check.in_doubt, on_answer, on_end, on_dismiss)

    def _reply(self, node: str, question: int, outcome: relay_pb2.Outcome, commit: int = 0, roll_back: int = 0) -> None:
        peer = self._peers.get(node)
        if peer is None:
            return
        reply = relay_pb2.Reply(
            question=question,
            outcome=outcome,
            commit_bits=bits_to_bytes(commit),
            roll_back_bits=bits_to_bytes(roll_back),
        )
        peer.replies.append(reply)
        self._flush(node)

    def _send(self, node: str, what: relay_pb2.Relay) -> bool:
        return self._send_to(node, what.SerializeToString())
