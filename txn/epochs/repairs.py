"""What beginning an epoch found and changed, for the operator."""

from collections import Counter
from dataclasses import dataclass, field

LISTED_MAX = 1_000
"""The most transactions that are reported by id."""


@dataclass
class Repairs:
    """`in_doubt` counts half messages. `partly_lost` has the ids of committed transactions that lack messages.

    `emptied_topics` has the number of queues that each topic lacks, probably because its deletion was lost.
    `without_bodies` has the number of messages of each topic whose bodies another replica had already reclaimed.
    """

    in_doubt: int = 0
    held_webhooks: int = 0
    adopted_topics: list[str] = field(default_factory=list)
    emptied_topics: dict[str, int] = field(default_factory=dict)
    without_bodies: Counter[str] = field(default_factory=Counter)
    partly_lost: set[str] = field(default_factory=set)

    def note_partly_lost(self, instance: int, sequence: int) -> None:
        """Report the transaction whose coordinator has this identity."""
        if len(self.partly_lost) < LISTED_MAX:
            self.partly_lost.add(f"{instance:016x}{sequence:08x}{0:08x}")

    def lines(self) -> list[str]:
        """Return the report as text."""
        lines = [f"Topic {name} was rebuilt from its queues: check its settings." for name in self.adopted_topics]
        lines += [
            f"Topic {name} may have been deleted in the lost history, and {count:,} of its queues will start empty. "
            "If it was, delete it again."
            for name, count in self.emptied_topics.items()
        ]
        lines += [
            f"Topic {name} lacks the bodies of {count:,} messages that were deleted in the lost history. Reading them "
            "fails with BODY_DAMAGED, and backups omit them: purge, delete or roll back these messages again."
            for name, count in sorted(self.without_bodies.items())
        ]
        lines += [f"Transaction {each} committed, but has lost some messages." for each in sorted(self.partly_lost)]
        if len(self.partly_lost) == LISTED_MAX:
            lines.append(f"There may be more such transactions than these {LISTED_MAX:,}.")
        if self.in_doubt:
            lines.append(
                f"Half messages in doubt: {self.in_doubt:,}. Producers can commit them, but not roll them back. "
                "Decide those that remain in `tallymq transaction list --earlier-epoch`."
            )
        if self.held_webhooks:
            lines.append(
                f"Webhooks that are held: {self.held_webhooks:,}. Unless this is a drill, run `tallymq webhook resume` "
                "once the cluster is up."
            )
        return lines
