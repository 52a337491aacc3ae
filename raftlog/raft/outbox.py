"""Holds outgoing messages until the term and vote that they depend on are durable.

Invariant: no message leaves the outbox while the current term or vote is unsynced. Otherwise a node could grant a vote,
crash, forget the vote, and vote for another candidate in the same term.

Only outgoing messages are held. Incoming messages are handled at once, because a reply that was handled late could
confirm an index that a truncation has since removed. A held message is sent under the member ID that this node had when
the message was posted, because the requester expects that ID.
"""

from collections import deque
from typing import Protocol

from tallymq.raftlog.raft.journal import Journal
from tallymq.raftlog.raft.messages import Message

HELD_MAX = 1024
"""The most held messages per shard. On overflow the oldest is dropped, which Raft tolerates like a loss in the network.
The windows of entries in flight bound the bytes.
"""


class Sender(Protocol):
    """The member that the messages come from."""

    member: str

    def send_now(self, peer: str, message: Message) -> None:
        """Pass a message to the transport under the current member ID."""

    def send_as(self, member: str, peer: str, message: Message) -> None:
        """Pass a message to the transport under the given member ID."""


class Outbox:
    """The outgoing messages of one shard."""

    def __init__(self, journal: Journal, sender: Sender) -> None:
        self._journal = journal
        self._sender = sender
        self._held: deque[tuple[str, str, Message]] = deque(maxlen=HELD_MAX)

    def post(self, peer: str, message: Message) -> None:
        """Send a message now, or hold it until term and vote are synced."""
        if self._held or not self._journal.hard_state_synced():
            self._held.append((self._sender.member, peer, message))
        else:
            self._sender.send_now(peer, message)

    def release(self) -> None:
        """Send the held messages if term and vote are synced."""
        while self._held and self._journal.hard_state_synced():
            self._sender.send_as(*self._held.popleft())

    def clear(self) -> None:
        """Drop the held messages, for example because their term has ended."""
        self._held.clear()
