"""Rule: no message of a term leaves before that term, and the vote given in it, are durable.

Only what goes out is held. What comes in is used at once: held answers were how a first trial came to trust an index
that a truncation had taken back. What is held leaves under the id that this node went by when it was said: whoever
asked goes by that.
"""

from __future__ import annotations

from collections import deque
from typing import Protocol

from tallymq.raftlog.raft.journal import Journal
from tallymq.raftlog.raft.messages import Message

HELD_MAX = 1024
"""Held messages of one shard; the oldest is dropped for a newer one, as a network might. Windows bound their bytes."""


class Speaker(Protocol):
    """Whose messages these are."""

    node: str
    """The member id that it goes by now."""

    def pass_on(self, peer: str, message: Message) -> None:
        """Hand a message to whoever carries it, under that id."""

    def pass_on_as(self, member: str, peer: str, message: Message) -> None:
        """Hand it on under another one."""


class Outbox:
    """Messages on their way out, held while the hard state they speak of is not synced."""

    def __init__(self, journal: Journal, speaker: Speaker) -> None:
        self._journal = journal
        self._speaker = speaker
        self._held: deque[tuple[str, str, Message]] = deque(maxlen=HELD_MAX)

    def post(self, peer: str, message: Message) -> None:
        """Send now, or once term and vote are synced."""
        if self._held or not self._journal.hard_state_synced():
            self._held.append((self._speaker.node, peer, message))
        else:
            self._speaker.pass_on(peer, message)

    def release(self) -> None:
        """Send what was held, if what it waited for is synced."""
        while self._held and self._journal.hard_state_synced():
            self._speaker.pass_on_as(*self._held.popleft())

    def forget(self) -> None:
        """Drop what is held: it speaks for a term that is over."""
        self._held.clear()
