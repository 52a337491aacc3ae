"""How a saga's id shows in its messages, for the client that sends them and for the searches that find them.

A command has the id in a header. A reply or a timer lacks it, but its key begins with a hash of the id.
"""

import hashlib

from tallymq.proto.headers import header_of
from tallymq.proto.messaging_pb2 import Record

PREFIX = "tallymq-saga-"
REPLIES_ENDING = ".replies"
"""The sender names the reply topic. The ending keeps it from making a participant publish to an ordinary topic."""


def key_prefix(saga_id: str) -> str:
    """Return how the keys of all sagas with this id begin, so that finding them needs no second index."""
    return hashlib.sha256(saga_id.encode("utf-8", "replace")).hexdigest()[:16]


def belongs_to_saga(topic: str, record: Record, saga_id: str) -> bool:
    """Return whether a message is a command, a reply or a timer of a saga with this id."""
    if topic.endswith(REPLIES_ENDING) and record.key.startswith(key_prefix(saga_id).encode()):
        return True
    return header_of(record, PREFIX + "id") == saga_id
