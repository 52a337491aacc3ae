"""A check and a session for tests that need no node."""

from tallymq.proto.broker_logic.model import Check, SessionOptions
from tallymq.service.core.transactions.sessions import Session

CHECK = Check(0, 1, 0, 0, 0, 2, instance=7, sequence=1, in_doubt=0b11, topic="transfers", prepared_time_ms=0, attempt=1)


def session_of(instance: int = 7) -> Session:
    """Return a session of the group bank-a that takes two checks at a time."""
    return Session(SessionOptions("bank-a", instance), "", "node-1", 2)
