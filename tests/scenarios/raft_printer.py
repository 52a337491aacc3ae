"""The output format of Raft scenarios. The entry `3@1 x` has index 3, term 1 and command x."""

from collections.abc import Sequence
from dataclasses import dataclass

from tallymq.raftlog.membership import Configuration, decode_configuration, is_configuration
from tallymq.raftlog.raft.messages import (
    AppendEntries,
    AppendReply,
    Message,
    Payload,
    RemovalNotice,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from tallymq.raftlog.snapshot.messages import (
    Ack,
    BodyReply,
    BodyRequest,
    Chunk,
    Ending,
    Envelope,
    Installed,
    Offer,
    SnapshotMessage,
)
from tallymq.raftlog.transport.codec import decode_entry


@dataclass(frozen=True)
class NodeState:
    """A node's state at one moment. `terms` are those of the entries after the base, in order."""

    role: str
    hard_state: str
    base: str
    base_index: int
    terms: tuple[int, ...]
    synced: str
    commit: str
    applied: str
    members: str
    health: str

    def log(self) -> str:
        """Where the log ends."""
        if not self.terms:
            return f"log ends at {self.base}"
        return f"log {self.base_index + len(self.terms)}@{self.terms[-1]}"

    def cut(self, before: NodeState) -> str:
        """Describe where the log was truncated since `before`, or return "" if it was not."""
        for index in range(before.base_index + 1, before.base_index + len(before.terms) + 1):
            if index > self.base_index and self.term(index) != before.term(index):
                return f"cut after {index - 1}, "
        return ""

    def term(self, index: int) -> int:
        """Return the term at an index, or 0 if there is no entry."""
        at = index - self.base_index - 1
        return self.terms[at] if 0 <= at < len(self.terms) else 0

    def all(self) -> str:
        """Describe the whole state."""
        parts = [self.role, self.hard_state, self.log(), self.synced, self.commit, self.applied, self.members]
        parts += [f"base {self.base}"] if self.base_index else []
        return ", ".join([*parts, *([self.health] if self.health else [])])

    def since(self, before: NodeState) -> str:
        """Describe what changed. Applied entries are printed separately."""
        changed: list[str] = []
        for field in ("role", "hard_state", "base", "terms", "synced", "commit", "members", "health"):
            new = getattr(self, field)
            if new == getattr(before, field):
                continue
            if field == "terms":
                if self.log() != before.log() or self.cut(before):
                    changed.append(self.cut(before) + self.log())
            else:
                changed.append(f"base {new}" if field == "base" else new or "serves again")
        return ", ".join(changed)


def members_text(configuration: Configuration) -> str:
    """Describe the voters and learners."""
    voters = " ".join(place.member for place in configuration.voters)
    learners = " ".join(place.member for place in configuration.learners)
    return f"voters {voters}" + (f" learners {learners}" if learners else "")


def payload_text(index: int, payload: Payload) -> str:
    """Describe a payload: "-" for a leader's no-op entry, and a long name as its first letter and its length."""
    if not len(payload):
        return "-"
    if is_configuration(payload):
        return f"[{members_text(decode_configuration(payload))}]"
    name: str = getattr(decode_entry(index, payload).commands[0], "name", "?")
    return name if len(name) < 20 else f"{name[0]}*{len(name)}"


def entry_text(index: int, term: int, payload: Payload) -> str:
    """Describe an entry."""
    return f"{index}@{term} {payload_text(index, payload)}"


def kinds(message: Message | Envelope) -> tuple[str, ...]:
    """Return the keywords that select this message in a command."""
    if isinstance(message, AppendEntries):
        return "append", "entries" if message.entries else "empty"
    if isinstance(message, RequestVote):
        return ("pre-vote",) if message.pre_vote else ("vote",)
    names = {AppendReply: "reply", VoteReply: "vote-reply", TimeoutNow: "timeout-now", RemovalNotice: "removal-notice"}
    return (names.get(type(message), "snapshot"),)


def message_text(message: Message | Envelope) -> str:
    """A message in one line."""
    if isinstance(message, Envelope):
        return f"snapshot {_snapshot_text(message.message)}"
    if isinstance(message, AppendEntries):
        return _append_text(message)
    if isinstance(message, AppendReply) and message.rejoin_storage_id:
        return f"rejoin-request for storage ID {message.rejoin_storage_id:x}"
    if isinstance(message, AppendReply):
        known = f"match {message.match_index} synced {message.synced_index}"
        reset = f" reset {message.reset_index}" if message.reset_index else ""
        space = ", disk full" if message.lacks_space else ""
        backlog = ", apply backlog" if message.has_backlog else ""
        return f"reply #{message.sequence} term {message.term} {known}{reset}{space}{backlog}"
    if isinstance(message, RequestVote):
        asked = "pre-vote" if message.pre_vote else "vote"
        return f"{asked} term {message.term} log {message.last_index}@{message.last_term}"
    if isinstance(message, VoteReply):
        kind = "pre-vote" if message.pre_vote else "vote"
        return f"vote-reply {kind} term {message.term} {'yes' if message.granted else 'no'}"
    if isinstance(message, RemovalNotice):
        return f"removal-notice term {message.term} at {message.index}"
    return f"timeout-now term {message.term}"


def _append_text(message: AppendEntries) -> str:
    first = message.previous_index + 1
    entries = [entry_text(index, entry.term, entry.payload) for index, entry in enumerate(message.entries, first)]
    what = f": {_joined(entries)}" if entries else ""
    place = f"after {message.previous_index}@{message.previous_term}"
    return f"append #{message.sequence} term {message.term} {place} commit {message.leader_commit}{what}"


def _joined(entries: Sequence[str]) -> str:
    return ", ".join(entries) if len(entries) < 7 else f"{entries[0]} to {entries[-1]}"


def _snapshot_text(message: SnapshotMessage) -> str:
    if isinstance(message, Offer):
        return f"offer {message.index}@{message.base_term}"
    if isinstance(message, Chunk):
        return f"chunk {len(message.pairs)} pairs"
    if isinstance(message, Installed):
        return f"installed {message.index}"
    if isinstance(message, BodyRequest):
        return f"asks for the bytes of entry {message.index}"
    if isinstance(message, BodyReply):
        return (
            f"has {len(message.data)} bytes of entry {message.index}" if message.found else "does not have them either"
        )
    if isinstance(message, Ack):
        return f"ack {message.number}"
    return {Ending: "end"}.get(type(message), type(message).__name__.lower())
