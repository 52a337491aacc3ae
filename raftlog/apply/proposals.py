"""A shard's proposal queue, which batches many commands into one Raft entry. It uses no clock or event loop.

It replaces pysyncobj's command queue.

- Queued and in-flight proposals together stay within `queue_bytes_max`. Further proposals are rejected.
- An entry takes proposals in arrival order, up to `entry_bytes_max`, `COMMANDS_MAX` and the apply cost limit. A command
  is never split, so a command that exceeds a limit gets its own entry.
- A joined proposal has several commands, which share one entry and one waiter. Each counts against `COMMANDS_MAX`.
"""

from collections import deque
from collections.abc import Sequence

import msgspec

from tallymq.txn.model.commands import (
    CloseMqttSession,
    Command,
    CompactDeadLetters,
    Decide,
    OpenMqttSession,
    Prepare,
    PrepareEach,
    PrepareOnce,
    Publish,
    PublishEach,
    PublishOnce,
    RetainMqttMessage,
    SaveMqttSession,
    Ship,
    StoreCopies,
    SweepMqtt,
    records_of,
)
from tallymq.txn.model.draft import encode
from tallymq.txn.queries.apply_cost import APPLY_COST_MAX

Body = bytes | memoryview
Part = tuple[Command, Sequence[Body]]
"""One command of an entry, with a body for each of its batches."""

COMMANDS_MAX = 512
"""Maximum commands per entry. An entry is applied without yielding, and must not hold up heartbeats."""

_WITH_VALUES = frozenset((OpenMqttSession, SaveMqttSession, CloseMqttSession, RetainMqttMessage, SweepMqtt))
"""Commands that carry opaque values of any size."""
_COMMAND_BYTES = 96
_PART_BYTES = 64


class Proposal[W](msgspec.Struct, frozen=True):
    """A command with its batch bodies, its waiter, its approximate size in bytes and its apply cost.

    The cost is in the units of `txn.queries.apply_cost`. A joined proposal has `parts`, which the entry gets in place
    of `command`.
    """

    command: Command
    bodies: Sequence[Body]
    waiter: W
    size: int
    cost: int
    parts: Sequence[Part] = ()


class Proposals[W]:
    """The proposal queue of one shard."""

    def __init__(self, entry_bytes_max: int, queue_bytes_max: int) -> None:
        self._entry_bytes_max = entry_bytes_max
        self._queue_bytes_max = queue_bytes_max
        self._waiting: deque[Proposal[W]] = deque()
        self.held_bytes = 0
        """The size of all queued and in-flight proposals."""
        self.waiting_bytes = 0
        self._waiting_commands = 0

    def __len__(self) -> int:
        """Return the number of queued commands."""
        return self._waiting_commands

    def fits_one_entry(self, commands: int, size: int, cost: int) -> bool:
        """Return whether so many commands, with this size and apply cost in all, may share an entry."""
        return commands <= COMMANDS_MAX and size <= self._entry_bytes_max and cost <= APPLY_COST_MAX

    def has_capacity(self, size: int) -> bool:
        """Return whether a command of `size` bytes would be accepted. An idle queue accepts a command of any size."""
        return not self.held_bytes or self.held_bytes + size <= self._queue_bytes_max

    def add(
        self,
        command: Command,
        bodies: Sequence[Body],
        waiter: W,
        size: int = 0,
        cost: int = 0,
        parts: Sequence[Part] = (),
    ) -> bool:
        """Queue a command. Return False, without queuing it, if the queue is full.

        `size` defaults to `proposal_bytes`, and the apply cost to the number of records that the command names.
        """
        size = size or proposal_bytes(command, bodies)
        if not self.has_capacity(size):
            return False
        self.held_bytes += size
        self.waiting_bytes += size
        self._waiting_commands += len(parts) or 1
        self._waiting.append(Proposal(command, bodies, waiter, size, cost or records_of(command), parts))
        return True

    def take(self) -> list[Proposal[W]]:
        """Dequeue the proposals for one entry. They count against the limit until `release`."""
        taken: list[Proposal[W]] = []
        commands = entry_bytes = cost = 0
        while self._waiting:
            first = self._waiting[0]
            own_commands = len(first.parts) or 1
            commands += own_commands
            entry_bytes += first.size
            cost += first.cost
            if taken and not self.fits_one_entry(commands, entry_bytes, cost):
                break
            taken.append(self._waiting.popleft())
            self._waiting_commands -= own_commands
        self.waiting_bytes -= sum([proposal.size for proposal in taken])
        return taken

    def release(self, proposals: Sequence[Proposal[W]]) -> None:
        """Stop counting answered proposals against the limit."""
        self.held_bytes -= sum(proposal.size for proposal in proposals)

    def withdraw(self) -> list[Proposal[W]]:
        """Remove, release and return all queued proposals."""
        withdrawn = list(self._waiting)
        self._waiting.clear()
        self.waiting_bytes = 0
        self._waiting_commands = 0
        self.release(withdrawn)
        return withdrawn


def proposal_bytes(command: Command, bodies: Sequence[Body]) -> int:
    """Estimate the size of a command and its bodies in an entry."""
    return command_bytes(command) + sum(map(len, bodies))


def command_bytes(command: Command) -> int:
    """Estimate a command's size in an entry's header, erring on the high side."""
    if isinstance(command, Publish | Prepare):
        size = _COMMAND_BYTES + sum(
            _PART_BYTES + len(batch.topic) + 9 * len(batch.delivery_times_ms) + 8 * len(batch.key_hashes)
            for batch in command.batches
        )
        if type(command) is PublishOnce or type(command) is PrepareOnce:
            size += _PART_BYTES + len(command.request.id.encode())
        elif type(command) is PublishEach or type(command) is PrepareEach:
            size += sum([_PART_BYTES + len(each.id.encode()) for each in command.requests])
        elif type(command) is Ship:
            size += _PART_BYTES + len(command.shipment.rows)
        return size
    if isinstance(command, Decide):
        return _COMMAND_BYTES + sum(
            _PART_BYTES + (part.commit.bit_length() + part.roll_back.bit_length()) // 8 for part in command.decisions
        )
    if type(command) is StoreCopies:
        each = 2 * _PART_BYTES + len(command.topic) + len(command.site)
        parts_bytes = sum(each + 8 * len(batch.key_hashes) for batch in command.batches)
        return each + parts_bytes + _PART_BYTES * len(command.checkpoints)
    if type(command) is CompactDeadLetters:
        return _COMMAND_BYTES + (2 * _PART_BYTES + len(command.topic)) * len(command.batches)
    if type(command) in _WITH_VALUES:
        return _COMMAND_BYTES + len(encode(command))
    parts = (getattr(command, name, ()) for name in ("ranges", "checks", "offsets", "queue_shards"))
    names = sum(len(leased.topic) for leased in getattr(command, "ranges", ()))
    reason = getattr(command, "reason", "")
    return _COMMAND_BYTES + _PART_BYTES * sum(map(len, parts)) + names + len(reason.encode())
