"""The progress of an erasure, as `node.eraser` reports it to the service."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class ErasureStatus:
    """One node's progress.

    Attributes:
        remaining_bytes: The size of the segments that have yet to be rewritten and deleted.
        waits_for: What holds the erasure up, or "".
        unerased_messages: Deleted messages that remain because their batches have live ones.
    """

    done: bool = False
    remaining_bytes: int = 0
    waits_for: str = ""
    unerased_messages: int = 0
