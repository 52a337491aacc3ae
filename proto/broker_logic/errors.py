"""`Refused`, the exception that carries an entry of the error table, `tallymq.proto.refusals`, to a front."""

from typing import Any

from tallymq.proto.refusals import Error, Refusal
from tallymq.txn.model import outcomes

__all__ = ["DETAIL_BYTES_MAX", "Error", "Refused", "clipped", "from_outcome"]

DETAIL_BYTES_MAX = 768
"""An error is sent twice in a call's gRPC trailers, of which stock clients accept 8 KiB."""


def clipped(text: str, bytes_max: int) -> str:
    """Return `text`, truncated with an ellipsis if it exceeds `bytes_max`."""
    raw = text.encode()
    return text if len(raw) <= bytes_max else raw[: bytes_max - 3].decode(errors="ignore") + "\u2026"


class Refused(Exception):
    """A request failed. `detail` is for people and never holds a message body."""

    def __init__(
        self,
        error: Error,
        detail: str = "",
        leader_address: str = "",
        time_ms: int = 0,
        *,
        leader: str = "",
        message: str = "",
        hint: str = "",
        retry_after_ms: int = 0,
        topic: str = "",
    ) -> None:
        """`leader` names the node at `leader_address`. `message` and `hint` override the table's texts.

        `retry_after_ms` is how long the messages of `topic` should wait before a retry.
        """
        self.name, row = error, error.row
        self.row: Refusal = (
            row._replace(message=message or row.message, hint=hint or row.hint) if message or hint else row
        )
        self.detail = detail
        self.leader = leader
        self.leader_address = leader_address
        self.time_ms = time_ms
        self.retry_after_ms = retry_after_ms
        self.topic = topic
        super().__init__(f"{error}: {self.message}")

    def amended(self, detail: str = "", **changes: Any) -> Refused:  # noqa: ANN401 - fields of the row
        """Return a copy, since concurrent calls may share an error, with another detail or other fields of its row."""
        copy = Refused(self.name, detail or self.detail, self.leader_address, self.time_ms, leader=self.leader)
        copy.row, copy.topic = self.row._replace(**changes), self.topic
        copy.retry_after_ms = self.retry_after_ms if copy.row.retryable else 0
        return copy

    @property
    def message(self) -> str:
        """The table's message, followed by the detail."""
        return f"{self.row.message} ({clipped(self.detail, DETAIL_BYTES_MAX)})" if self.detail else self.row.message


def from_outcome(rejection: outcomes.Rejection, detail: str = "") -> Refused:
    """Return the exception for a rejection by the state machine."""
    return Refused(Error[rejection.value], detail)
