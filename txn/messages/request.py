"""Request ids: a principal's frames with the same request id are stored once, whatever their identities.

A request id refers to the first frame that was stored with it, and expires with that frame's deduplication record. The
record is kept for the request's window and, if the frame was prepared, for as long as its half batches. A shard knows
only the request ids of its own frames.
"""

from tallymq.txn.messages import frame, publication, transaction
from tallymq.txn.model import keys
from tallymq.txn.model.commands import PrepareEach, PrepareOnce, PublishEach, PublishOnce
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Prepared, Rejection, RequestRepeated, Stored
from tallymq.txn.model.state import FrameState, HalfState, RequestState
from tallymq.txn.model.types import TransactionState


def store_once(
    draft: Draft, command: PublishOnce | PrepareOnce, batch_first: int
) -> Stored | Prepared | RequestRepeated | Rejection:
    """Store a frame unless its request id is known; `batch_first` is the number of its first batch in the entry."""
    request = command.request
    identity = command.identity
    key = keys.request_key(command.principal, request.id)
    known = draft.get(key, RequestState)
    if known is not None:
        return _repeat(draft, known) if known.fingerprint == request.fingerprint else Rejection.REQUEST_ID_REUSED
    result: Stored | Prepared | Rejection
    if isinstance(command, PublishOnce):
        result = publication.publish(draft, command, batch_first)
    else:
        result = transaction.prepare(draft, command, batch_first)
    if not isinstance(result, Rejection) and not result.repeated:
        draft.put(key, RequestState(request.fingerprint, identity))
        frame.keep_for_request(draft, identity, request)
    return result


def store_each(
    draft: Draft, command: PublishEach | PrepareEach, batch_first: int
) -> Stored | Prepared | RequestRepeated | Rejection:
    """Store a frame that combines the requests of several callers, with one request id per record.

    The whole frame is rejected if any of its request ids is already known or occurs twice. Each caller then resends its
    record in a separate frame, and a frame with a single record is deduplicated as in `store_once`.
    """
    requests = command.requests
    identity = command.identity
    if not requests or sum([batch.count for batch in command.batches]) != len(requests):
        return Rejection.EMPTY_BATCH
    if isinstance(command, PublishEach) and len(command.batches) > 1:
        return Rejection.EMPTY_BATCH
    request_keys = [keys.request_key(command.principal, each.id) for each in requests]
    # A resent frame would find its own request ids. It is deduplicated by its identity instead.
    if draft.get(keys.frame_key(identity.instance, identity.sequence), FrameState) is None:
        known = [found for key in request_keys if (found := draft.get(key, RequestState)) is not None]
        if len(requests) == 1 and known and known[0].fingerprint == requests[0].fingerprint:
            return _repeat(draft, known[0])
        if known or len(set(request_keys)) < len(request_keys):
            return Rejection.REQUEST_ID_REUSED
    result: Stored | Prepared | Rejection
    if isinstance(command, PublishEach):
        result = publication.publish(draft, command, batch_first)
    else:
        result = transaction.prepare(draft, command, batch_first)
    if not isinstance(result, Rejection) and not result.repeated:
        for record, (key, request) in enumerate(zip(request_keys, requests, strict=True)):
            draft.put(key, RequestState(request.fingerprint, identity, record))
        longest = max(requests, key=lambda each: each.window_ms)
        frame.keep_for_request(draft, identity, longest, tuple([each.id for each in requests]))
    return result


def _repeat(draft: Draft, known: RequestState) -> RequestRepeated | Rejection:
    """Answer the retry of a known request with the original result.

    The retry of a prepare is rejected if its transaction was rolled back or has expired. So a caller gets a handle only
    for a transaction that is committed or can still be committed.
    """
    identity = known.identity
    state = draft.get(keys.frame_key(identity.instance, identity.sequence), FrameState)
    assert state is not None, "a request expires with its frame"
    if not state.prepared:
        return RequestRepeated(identity, frame.stored_reply(state, repeated=True), known.record)
    prepared = frame.prepared_reply(state, repeated=True)
    own = prepared.batches[0]
    if known.record:
        own = next(each for each in prepared.batches if known.record < each.first_position + each.count)
    half = draft.get(keys.half_key(own.index, own.batch), HalfState)
    if half is None:
        return Rejection.HANDLE_EXPIRED
    rolled_back = transaction.states_of(half)[TransactionState.ROLLED_BACK]
    record = known.record - own.first_position
    if (rolled_back >> record) & 1:
        return Rejection.ALREADY_ROLLED_BACK
    return RequestRepeated(identity, prepared, known.record)
