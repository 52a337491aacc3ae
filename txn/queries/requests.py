"""Answers the retry of a request id from a shard's state, as its command would be answered."""

from tallymq.txn.messages.request import store_each, store_once
from tallymq.txn.model import keys
from tallymq.txn.model.commands import Prepare, PrepareEach, PrepareOnce, Publish, PublishEach, PublishOnce
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import Result
from tallymq.txn.model.state import RequestState
from tallymq.txn.model.types import View
from tallymq.txn.queries.lookup import has_frame


def is_known(view: View, principal: str, request_id: str) -> bool:
    """Return whether the shard remembers a principal's request id."""
    return reading(view).get(keys.request_key(principal, request_id), RequestState) is not None


def result_of_retry(view: View, command: Publish | Prepare) -> Result | None:
    """Return the result of a command with a known request id, which changes nothing. Any other command gives None."""
    if isinstance(command, PublishOnce | PrepareOnce) and is_known(view, command.principal, command.request.id):
        return store_once(reading(view), command, batch_first=0)
    # A frame that is resent under its own identity is left to the log, which also judges its deadline.
    if isinstance(command, PublishEach | PrepareEach) and not has_frame(view, command.identity):
        is_retry = any(is_known(view, command.principal, each.id) for each in command.requests)
        return store_each(reading(view), command, batch_first=0) if is_retry else None
    return None
