"""The error table, shared by the broker, the Python client, `tallymq explain` and docs/errors.md.

A code has the form `TMQ-<AREA>-<NNN>` and is stable: add rows at the end of their area and never renumber them. This
module uses only the standard library, so it is cheap to import.
"""

from enum import StrEnum
from typing import Any, NamedTuple, Self

__all__ = ["BY_CODE", "BY_NAME", "CLIENT", "CLIENT_BY_NAME", "REFUSALS", "Error", "Refusal"]


class Refusal(NamedTuple):
    """One error.

    Attributes:
        name: The stable name, such as `UNKNOWN_TOPIC`.
        code: The stable code, such as `TMQ-TXN-010`.
        status: The name of the gRPC status; "" for an error raised by the client itself.
        definite: Whether the request certainly had no effect.
        retryable: Whether the same request may succeed if it is sent again. An error that is not definite loses this
            flag for a call whose repeat would take effect again.
        message: What happened.
        hint: What to do next.
    """

    name: str
    code: str
    status: str
    definite: bool
    retryable: bool
    message: str
    hint: str


def _row(head: str, message: str, hint: str, *, definite: bool = True, retryable: bool = False) -> Refusal:
    """Build a row; `head` is "AREA-NNN NAME STATUS", and the status is optional."""
    code, name, *status = head.split()
    return Refusal(name, "TMQ-" + code, "".join(status), definite, retryable, message, hint)


_RETRY_IF_SAFE = (
    "If the error is marked retryable, resend the identical request: it takes effect at most once. A publish or "
    "prepare needs a request id or a frame identity for that."
)


class Error(StrEnum):
    """The errors that the broker returns, by area and number. A member equals its name, and `row` describes it."""

    row: Refusal

    def __new__(cls, *fields: Any) -> Self:  # noqa: ANN401, D102 - Enum unpacks the row
        member = str.__new__(cls, fields[0])
        member._value_, member.row = fields[0], Refusal(*fields)
        return member

    # The state machine.
    HANDLE_EXPIRED = _row(
        "TXN-001 HANDLE_EXPIRED FAILED_PRECONDITION",
        "The transaction was never prepared, or it was decided and its record has expired; this call changed nothing.",
        "The broker no longer knows the outcome. Look up the marker row in your own database.",
    )
    WRONG_HANDLE = _row(
        "TXN-002 WRONG_HANDLE INVALID_ARGUMENT",
        "The handle does not identify a transaction: its instance, sequence or bits do not match the stored batch.",
        "Send the handle exactly as the prepare reply returned it.",
    )
    ALREADY_COMMITTED = _row(
        "TXN-003 ALREADY_COMMITTED FAILED_PRECONDITION",
        "The transaction is already committed; the first decision is final.",
        "It cannot be rolled back. `tallymq transaction show ID` shows who decided it.",
    )
    ALREADY_ROLLED_BACK = _row(
        "TXN-004 ALREADY_ROLLED_BACK FAILED_PRECONDITION",
        "The transaction is already rolled back; the first decision is final.",
        "It cannot be committed. `tallymq transaction show ID` shows who decided it.",
    )
    FOREIGN_HANDLE = _row(
        "TXN-005 FOREIGN_HANDLE PERMISSION_DENIED",
        "The transaction was prepared by another producer group or another principal.",
        "Decide it with the producer group that prepared it and, while authorization is off, with the same identity. "
        "Or decide it as an operator.",
    )
    CONTRADICTION = _row(
        "TXN-006 CONTRADICTION INVALID_ARGUMENT",
        "The request both commits and rolls back the same transaction.",
        "Put each transaction in only one of the two bit sets.",
    )
    DEADLINE_PASSED = _row(
        "TXN-007 DEADLINE_PASSED FAILED_PRECONDITION",
        "The frame's deadline passed before it could be stored.",
        "Resend the messages in a new frame with a later deadline, unless an earlier attempt went unanswered: that "
        "attempt may have been stored. If this happens often, check this machine's clock.",
    )
    DEADLINE_TOO_FAR = _row(
        "TXN-008 DEADLINE_TOO_FAR INVALID_ARGUMENT",
        "The frame's deadline is more than 15 minutes ahead.",
        "Use a deadline within 15 minutes, or 0 for 60 seconds. Check this machine's clock.",
    )
    FRAME_DIFFERS = _row(
        "TXN-009 FRAME_DIFFERS ALREADY_EXISTS",
        "A different frame with the same instance and sequence is already stored.",
        "Use each sequence number for one frame only, and generate a new instance after a fork or restart.",
    )
    UNKNOWN_TOPIC = _row(
        "TXN-010 UNKNOWN_TOPIC NOT_FOUND",
        "The topic does not exist.",
        "Create it with `tallymq topic create NAME`, or check the spelling with `tallymq topic list`.",
    )
    UNKNOWN_QUEUE = _row(
        "TXN-011 UNKNOWN_QUEUE NOT_FOUND",
        "The topic has no queue with this number on this shard.",
        "Refresh the topic's route. Queues are numbered from 0.",
    )
    UNKNOWN_GROUP = _row(
        "TXN-012 UNKNOWN_GROUP NOT_FOUND",
        "The consumer group does not exist.",
        "A group is created when its first consumer subscribes; see `tallymq group list`.",
    )
    QUEUE_COUNT_CHANGED = _row(
        "TXN-013 QUEUE_COUNT_CHANGED FAILED_PRECONDITION",
        "The client chose the queue using a queue count that differs from the topic's.",
        "Refresh the topic's route, choose the queue again and send the records in a new frame.",
    )
    QUEUE_TWICE = _row(
        "TXN-014 QUEUE_TWICE INVALID_ARGUMENT",
        "The frame has two batches for the same queue.",
        "Put all records for a queue in one batch.",
    )
    DELIVERY_TIME_TOO_FAR = _row(
        "TXN-015 DELIVERY_TIME_TOO_FAR INVALID_ARGUMENT",
        "A delivery time is more than 366 days ahead.",
        "Use a delivery time within 366 days.",
    )
    LEASE_LOST = _row(
        "TXN-016 LEASE_LOST FAILED_PRECONDITION",
        "The lease has ended; the messages were or will be redelivered.",
        "Discard these messages. If handling takes long, extend the lease before it expires.",
    )
    TOPIC_EXISTS = _row(
        "TXN-017 TOPIC_EXISTS ALREADY_EXISTS",
        "A topic with this name already exists with a different queue count or ordering.",
        "Use the existing topic, choose another name, or delete it first.",
    )
    TOPIC_DELETING = _row(
        "TXN-018 TOPIC_DELETING FAILED_PRECONDITION",
        "The topic is being deleted.",
        "Wait until it disappears from `tallymq topic list`, then create it again.",
        retryable=True,
    )
    TOPIC_IN_DOUBT = _row(
        "TXN-019 TOPIC_IN_DOUBT FAILED_PRECONDITION",
        "The topic has transactions in doubt, so it was not deleted.",
        "Wait for checks to resolve them, or decide them yourself: `tallymq transaction list --in-doubt`.",
    )
    NOT_METADATA_SHARD = _row(
        "TXN-020 NOT_METADATA_SHARD INTERNAL",
        "A topic or group command reached a shard other than the metadata shard.",
        "This is a bug in TallyMQ; please report it with the server's log.",
    )
    METADATA_BEHIND = _row(
        "TXN-021 METADATA_BEHIND UNAVAILABLE",
        "This node, or the node that forwarded the request, has stale topic metadata.",
        "Retry: the node catches up automatically. The leader of shard 0 knows whether a topic exists.",
        retryable=True,
    )
    NODE_EXISTS = _row(
        "TXN-022 NODE_EXISTS ALREADY_EXISTS",
        "The cluster already has a node with this name.",
        "Choose another name, or run `tallymq node replace NAME NAME` if the node lost its disk.",
    )
    NOT_A_MEMBER = _row(
        "TXN-023 NOT_A_MEMBER NOT_FOUND",
        "The node is not a member of this cluster.",
        "See `tallymq node list` for the members.",
    )
    TOO_MANY_NODES = _row(
        "TXN-024 TOO_MANY_NODES FAILED_PRECONDITION",
        "The cluster already has the maximum number of nodes: 32, or 5 while every node holds every shard.",
        "To grow beyond 5, run `tallymq shard set-replication-factor 3`. Otherwise replace or remove a node.",
    )
    LAST_NODE = _row(
        "TXN-025 LAST_NODE FAILED_PRECONDITION",
        "This is the last node: it holds the only replica of every shard.",
        "Add another node first with `tallymq node add NAME`.",
    )
    OPERATION_IN_PROGRESS = _row(
        "TXN-026 OPERATION_IN_PROGRESS FAILED_PRECONDITION",
        "Another node operation is in progress, and only one runs at a time.",
        "Wait for it or cancel it; see `tallymq operation list`.",
        retryable=True,
    )
    UNKNOWN_OPERATION = _row(
        "TXN-027 UNKNOWN_OPERATION NOT_FOUND",
        "The operation does not exist, or its record has expired.",
        "See `tallymq operation list` for recent operations.",
    )
    OPERATION_ENDED = _row(
        "TXN-028 OPERATION_ENDED FAILED_PRECONDITION",
        "The operation has already ended.",
        "See its outcome with `tallymq operation show ID`.",
    )
    OPERATION_CHANGED = _row(
        "TXN-029 OPERATION_CHANGED FAILED_PRECONDITION",
        "The operation can no longer end with the proposed outcome: a node joined, or it was cancelled.",
        "Read the operation's current state and try again.",
    )
    TOKEN_UNKNOWN = _row(
        "TXN-030 TOKEN_UNKNOWN PERMISSION_DENIED",
        "The cluster did not issue this join token, or has revoked it.",
        "Use the token or folder of the latest `tallymq node add` or `node replace`, or repeat that command.",
    )
    TOKEN_USED = _row(
        "TXN-031 TOKEN_USED PERMISSION_DENIED",
        "The join token was already used with a different key.",
        "Each new machine needs its own token. If you do not know who used this one, cancel the operation.",
    )
    TOKEN_EXPIRED = _row(
        "TXN-032 TOKEN_EXPIRED PERMISSION_DENIED",
        "The join token has expired.",
        "Repeat `tallymq node add` or `node replace` for a new one.",
    )
    WRONG_QUEUE = _row(
        "TXN-033 WRONG_QUEUE INVALID_ARGUMENT",
        "The topic is ordered by key, and a record in the batch has a key that belongs to another queue.",
        "A key's queue is XXH64(key, seed 0) modulo the topic's queue count. Put each record in that queue's batch.",
    )
    TOPIC_ORDER_CHANGED = _row(
        "TXN-034 TOPIC_ORDER_CHANGED FAILED_PRECONDITION",
        "The topic was deleted and recreated as ordered by key, and the proposing node still had the old settings.",
        "Resend the frame; the node catches up automatically.",
        retryable=True,
    )
    NOT_COORDINATOR = _row(
        "TXN-035 NOT_COORDINATOR FAILED_PRECONDITION",
        "The half message belongs to a transaction that spans several frames, and only its coordinator can be decided.",
        "Decide the transaction by its id, which is the id of the first record in the coordinator's frame.",
    )
    FENCED = _row(
        "TXN-036 FENCED FAILED_PRECONDITION",
        "The coordinator frame arrived too late: a participant had already asked about it and was rolled back.",
        "The transaction did not take effect. Retry it as a new one; check_after_ms sets how long participants wait.",
    )
    EMPTY_BATCH = _row(
        "TXN-037 EMPTY_BATCH INVALID_ARGUMENT",
        "A frame that forms one transaction contains a batch with no records.",
        "Omit the empty batch.",
    )
    GROUP_DELETING = _row(
        "TXN-038 GROUP_DELETING FAILED_PRECONDITION",
        "The group was deleted and its state is still being removed.",
        "Retry shortly; the name becomes available when the removal finishes.",
        retryable=True,
    )
    TOO_MANY_POLICIES = _row(
        "TXN-039 TOO_MANY_POLICIES FAILED_PRECONDITION",
        "The group already has retry policies for 256 topics.",
        "Use another group for this topic, or omit the retry policy so that the group's settings apply.",
    )
    REQUEST_ID_REUSED = _row(
        "TXN-040 REQUEST_ID_REUSED ALREADY_EXISTS",
        "A request with different content was already stored under this request id.",
        "Use a new request id for each new request, and send the same messages in a retry.",
    )
    UNKNOWN_DELAYED_MESSAGE = _row(
        "TXN-041 UNKNOWN_DELAYED_MESSAGE NOT_FOUND",
        "No delayed message has this id: it never existed, or was delivered or cancelled more than a day ago.",
        "Check the id; `tallymq message list TOPIC --delayed` shows the messages that are waiting.",
    )
    ALREADY_VISIBLE = _row(
        "TXN-042 ALREADY_VISIBLE FAILED_PRECONDITION",
        "The message cannot be cancelled: it was not delayed, or its delivery time has come.",
        "Consumers will get it, or already have. Publish a message that undoes its effect.",
    )
    MESSAGE_IN_DOUBT = _row(
        "TXN-043 MESSAGE_IN_DOUBT FAILED_PRECONDITION",
        "The message cannot be cancelled while its transaction is in doubt.",
        "Roll the transaction back, or cancel the message after the commit.",
    )
    TOPIC_PAUSED = _row(
        "TXN-044 TOPIC_PAUSED RESOURCE_EXHAUSTED",
        "An operator has paused the topic: it accepts decisions, but no new messages.",
        "Retry later. `tallymq topic update NAME --resume` ends the pause.",
        retryable=True,
    )
    RESET_IN_PROGRESS = _row(
        "TXN-045 RESET_IN_PROGRESS FAILED_PRECONDITION",
        "An earlier reset of this group on this topic has not reached all its shards yet.",
        "Wait until `tallymq group show` lists it as finished. A shard without a leader delays it.",
    )
    FILTER_CONFLICT = _row(
        "TXN-046 FILTER_CONFLICT FAILED_PRECONDITION",
        "A group has another filter on this topic, which a live consumer states or an operator has set.",
        "Use that filter, or stop those consumers, or change an operator's filter with `tallymq group update`.",
    )
    FILTER_CHANGED = _row(
        "TXN-047 FILTER_CHANGED UNAVAILABLE",
        "The group's filter changed while messages were being selected; nothing was leased.",
        "Retry.",
        retryable=True,
    )
    QUEUES_ADDED = _row(
        "TXN-048 QUEUES_ADDED UNAVAILABLE",
        "The topic has more queues than the client's route says.",
        "Send the same frame again, which is then accepted, and refresh the route for later frames.",
        retryable=True,
    )
    CONSUMER_KIND_CONFLICT = _row(
        "TXN-049 CONSUMER_KIND_CONFLICT FAILED_PRECONDITION",
        "A group consumes a topic either by offsets, with RocketMQ's remoting clients, or by leases, with any other.",
        "Use another group, or let the other kind finish its retries and stop. Remoting clients count as live for "
        "45 s. `tallymq group reset` ends the retries.",
    )
    SHIPMENT_FENCED = _row(
        "TXN-050 SHIPMENT_FENCED ABORTED",
        "Another shipper of this outbox has used a higher fencing token.",
        "No action is needed: this shipper finds out which rows the other one has sent, and continues after them.",
    )
    SHIPMENT_TOO_LARGE = _row(
        "TXN-051 SHIPMENT_TOO_LARGE FAILED_PRECONDITION",
        "The names of the rows that were shipped under one token would exceed 65,536 bytes.",
        "Delete the rows that were shipped, and continue with a higher token.",
    )
    # Scaling.
    LAYOUT_CHANGED = _row(
        "SCALING-001 LAYOUT_CHANGED ABORTED",
        "Another call changed the cluster's shards, replication factor or drained nodes at the same time.",
        "Try again.",
        retryable=True,
    )
    NODE_DRAINED = _row(
        "SCALING-002 NODE_DRAINED FAILED_PRECONDITION",
        "The node is drained, so it leads no shards.",
        "Run `tallymq node undrain NAME` first.",
    )
    # Request validation.
    MALFORMED_REQUEST = _row(
        "PROTO-001 MALFORMED_REQUEST INVALID_ARGUMENT",
        "The request is not a valid message for this call, or it is too large.",
        "Generate the client from this server's proto files. If a size limit was exceeded, the message states it.",
    )
    REPEATED_FIELD = _row(
        "PROTO-002 REPEATED_FIELD INVALID_ARGUMENT",
        "A singular field appears more than once in the request.",
        "Encode each singular field once.",
    )
    MISSING_FIELD = _row(
        "PROTO-003 MISSING_FIELD INVALID_ARGUMENT",
        "A required field is missing or empty.",
        "Set the field named in the message.",
    )
    ILLEGAL_NAME = _row(
        "PROTO-004 ILLEGAL_NAME INVALID_ARGUMENT",
        "A name must be 1 to 255 bytes of letters, digits, dot, underscore and hyphen, with at most one slash inside.",
        "Use a name such as `transfers` or `tenant/transfers`.",
    )
    OUT_OF_RANGE = _row(
        "PROTO-005 OUT_OF_RANGE INVALID_ARGUMENT",
        "A number is outside its documented limits.",
        "Use a number within the limits stated in the message.",
    )
    WRONG_BATCH_COUNT = _row(
        "PROTO-006 WRONG_BATCH_COUNT INVALID_ARGUMENT",
        "A frame has no batches, or more than 256.",
        "Send 1 to 256 batches per frame.",
    )
    SEVERAL_SHARDS = _row(
        "PROTO-007 SEVERAL_SHARDS INVALID_ARGUMENT",
        "The parts of one request belong to different shards.",
        "Send one request per shard; the route gives the shard of each queue.",
    )
    MALFORMED_BATCH = _row(
        "PROTO-008 MALFORMED_BATCH INVALID_ARGUMENT",
        "The bytes of a batch are not an encoded RecordBatch.",
        "Encode the batch as `repeated Record records = 1`.",
    )
    WRONG_RECORD_COUNT = _row(
        "PROTO-009 WRONG_RECORD_COUNT INVALID_ARGUMENT",
        "A batch is empty or its record count differs from its header, or a frame has more than 16,384 records.",
        "Send 1 to 16,384 records per frame, with one record_lengths item for each record.",
    )
    WRONG_RECORD_LENGTHS = _row(
        "PROTO-010 WRONG_RECORD_LENGTHS INVALID_ARGUMENT",
        "The record lengths in a batch header do not match its records.",
        "Give the encoded size of each record, in order, without its tag and length prefix.",
    )
    BATCH_TOO_LARGE = _row(
        "PROTO-011 BATCH_TOO_LARGE INVALID_ARGUMENT",
        "The encoded records of a batch or frame exceed 4,128,768 bytes.",
        "Send fewer records at once. Store large payloads elsewhere and send a reference.",
    )
    KEY_TOO_LONG = _row(
        "PROTO-012 KEY_TOO_LONG INVALID_ARGUMENT",
        "A routing key is longer than 1,024 bytes.",
        "Use a shorter key, for example a hash of it.",
    )
    TAG_TOO_LONG = _row(
        "PROTO-013 TAG_TOO_LONG INVALID_ARGUMENT",
        "A tag is longer than 255 bytes.",
        "Use a shorter tag.",
    )
    ILLEGAL_SEARCH_KEYS = _row(
        "PROTO-014 ILLEGAL_SEARCH_KEYS INVALID_ARGUMENT",
        "A record has more than 16 search keys, or one that is not 1 to 255 bytes.",
        "Use at most 16 search keys of 1 to 255 bytes.",
    )
    TOO_MANY_HEADERS = _row(
        "PROTO-015 TOO_MANY_HEADERS INVALID_ARGUMENT",
        "A record has more than 128 headers, or a frame has more than 131,072.",
        "Use at most 128 headers per record, and send fewer records per frame if they have many headers.",
    )
    ILLEGAL_HEADER_NAME = _row(
        "PROTO-016 ILLEGAL_HEADER_NAME INVALID_ARGUMENT",
        "A header name is empty or longer than 255 bytes.",
        "Use header names of 1 to 255 bytes.",
    )
    HEADERS_TOO_LARGE = _row(
        "PROTO-017 HEADERS_TOO_LARGE INVALID_ARGUMENT",
        "The headers of a record exceed 32 KiB in total.",
        "Put large values in the body.",
    )
    ILLEGAL_RECORD = _row(
        "PROTO-018 ILLEGAL_RECORD INVALID_ARGUMENT",
        "A record's priority, creation time or compression is out of range, or plain_bytes is missing.",
        "Use a priority from 0 to 9 and a supported compression, and set plain_bytes on compressed records.",
    )
    WRONG_DELIVERY_TIMES = _row(
        "PROTO-019 WRONG_DELIVERY_TIMES INVALID_ARGUMENT",
        "A batch header has a negative delivery time, or does not have exactly one delivery time per record.",
        "Leave delivery_times_ms empty or give one for each record.",
    )
    TOO_MANY_ITEMS = _row(
        "PROTO-020 TOO_MANY_ITEMS INVALID_ARGUMENT",
        "A list in the request is empty or longer than allowed.",
        "Split the request; the message states the limit.",
    )
    TEXT_TOO_LONG = _row(
        "PROTO-021 TEXT_TOO_LONG INVALID_ARGUMENT",
        "A string in the request is longer than allowed.",
        "Shorten it; the message states the limit.",
    )
    ILLEGAL_ID = _row(
        "PROTO-022 ILLEGAL_ID INVALID_ARGUMENT",
        "A message or transaction id is not 16 bytes.",
        "Use the id that the client returned: 32 hexadecimal digits on the command line, 16 bytes on the wire.",
    )
    STREAM_OUT_OF_ORDER = _row(
        "PROTO-023 STREAM_OUT_OF_ORDER INVALID_ARGUMENT",
        "The stream's opening message was not sent first, did not arrive within 30 s, or was sent twice.",
        "Open a session with hello and a subscription with start, exactly once.",
    )
    UNKNOWN_CHECK = _row(
        "PROTO-024 UNKNOWN_CHECK INVALID_ARGUMENT",
        "The answer is for a check that is not open on this session, or sets bits that the check did not ask about.",
        "Answer each check once, on the session that received it, using only the bits it asked about.",
    )
    KEY_MISSING = _row(
        "PROTO-025 KEY_MISSING INVALID_ARGUMENT",
        "The topic is ordered by key, and a record has no key.",
        "Give every message on this topic a key. Messages with the same key are delivered in the order they were "
        "stored.",
    )
    ILLEGAL_TRANSACTION_ID = _row(
        "PROTO-026 ILLEGAL_TRANSACTION_ID INVALID_ARGUMENT",
        "The transaction id is damaged, or this cluster did not issue it.",
        "Send `transaction_id` exactly as the prepare reply or the check gave it; the 32-digit `id` is not enough.",
    )
    ILLEGAL_RECEIPT = _row(
        "PROTO-027 ILLEGAL_RECEIPT INVALID_ARGUMENT",
        "The receipt is damaged, or this cluster did not issue it.",
        "Send `receipt` exactly as it came with the message; the message's `id` is not enough.",
    )
    ILLEGAL_FILTER = _row(
        "PROTO-028 ILLEGAL_FILTER INVALID_ARGUMENT",
        "The filter is not valid.",
        "Write tags as `a || b`, and a condition as `region = 'eu' AND amount > 100`. Positions count from 1.",
    )
    ILLEGAL_CURSOR = _row(
        "PROTO-029 ILLEGAL_CURSOR INVALID_ARGUMENT",
        "The cursor is damaged, or belongs to another topic or cluster.",
        "Send `cursor` exactly as the previous read of this topic returned it, or none to start anew.",
    )
    # Replication and storage.
    NOT_LEADER = _row(
        "RAFTLOG-001 NOT_LEADER UNAVAILABLE",
        "This node does not lead the shard.",
        "Send the request to the leader, whose address is included if known; otherwise retry shortly.",
        retryable=True,
    )
    OVERLOADED = _row(
        "RAFTLOG-002 OVERLOADED RESOURCE_EXHAUSTED",
        "The node is overloaded: too much data is waiting to be stored.",
        "Back off and retry, and send less at once.",
        retryable=True,
    )
    OUTCOME_UNKNOWN = _row(
        "RAFTLOG-003 OUTCOME_UNKNOWN UNAVAILABLE",
        "The node lost leadership before it knew whether the request was stored: it may have happened.",
        _RETRY_IF_SAFE,
        definite=False,
        retryable=True,
    )
    SHARD_STOPPED = _row(
        "RAFTLOG-004 SHARD_STOPPED UNAVAILABLE",
        "The shard is stopped on this node.",
        "See `tallymq shard show SHARD` for the reason; another node may become its leader soon.",
        retryable=True,
    )
    DISK_FULL = _row(
        "RAFTLOG-005 DISK_FULL RESOURCE_EXHAUSTED",
        "The node's disk is full; it rejects writes and still serves reads.",
        "Free space on the node's disk and writes resume automatically; until then a node with space takes over. If "
        "every disk is full, deliveries stop too, so consumers cannot free space: delete a topic or dead letters, "
        "enlarge the disks, or add a node. If a node rejects deletions as well, restart it to make space for them.",
        retryable=True,
    )
    BODY_DAMAGED = _row(
        "RAFTLOG-006 BODY_DAMAGED DATA_LOSS",
        "Stored data failed its checksum and was not served.",
        "Check the server's log, and try another node.",
        retryable=True,
    )
    # The broker as a whole.
    UNKNOWN_TRANSACTION = _row(
        "SERVICE-001 UNKNOWN_TRANSACTION NOT_FOUND",
        "This node has no transaction with this id.",
        "It may have expired after its decision, or be on another node's shard. Try `tallymq message trace ID`.",
    )
    UNKNOWN_MESSAGE = _row(
        "SERVICE-002 UNKNOWN_MESSAGE NOT_FOUND",
        "This node has no message with this id.",
        "Check the id. `tallymq message trace ID` also finds older messages, until retention removes them.",
    )
    SHUTTING_DOWN = _row(
        "SERVICE-003 SHUTTING_DOWN UNAVAILABLE",
        "The node is shutting down and accepts no new requests.",
        "Send the request to another node, or retry when this one is back.",
        retryable=True,
    )
    TIMED_OUT = _row(
        "SERVICE-004 TIMED_OUT DEADLINE_EXCEEDED",
        "The call timed out before the outcome was known: it may have happened.",
        _RETRY_IF_SAFE,
        definite=False,
        retryable=True,
    )
    INTERNAL_ERROR = _row(
        "SERVICE-005 INTERNAL_ERROR INTERNAL",
        "The server failed unexpectedly while handling the request: it may have happened.",
        "Please report it with the server's log.",
        definite=False,
    )
    TOPIC_NOT_READY = _row(
        "SERVICE-006 TOPIC_NOT_READY UNAVAILABLE",
        "The topic exists, but the queue has not been created on its shard yet.",
        "Retry shortly.",
        retryable=True,
    )
    TOO_MANY_STREAMS = _row(
        "SERVICE-007 TOO_MANY_STREAMS RESOURCE_EXHAUSTED",
        "The node has reached its limit of open sessions, produce streams, subscriptions, fetches or browses.",
        "Share one client per process, or raise `sessions_max` or `subscriptions_max` if the load is intended.",
        retryable=True,
    )
    CREDIT_TOO_LARGE = _row(
        "SERVICE-008 CREDIT_TOO_LARGE INVALID_ARGUMENT",
        "More than 1,000,000 records or 1 GiB of credit is outstanding.",
        "Grant only as much credit as the consumer can buffer.",
    )
    CERTIFICATE_REQUIRED = _row(
        "SERVICE-009 CERTIFICATE_REQUIRED UNAUTHENTICATED",
        "The client's certificate has no common name to identify it.",
        "Use a certificate issued by `tallymq certs`.",
    )
    UNKNOWN_NODE = _row(
        "SERVICE-010 UNKNOWN_NODE NOT_FOUND",
        "The cluster has no node with this name.",
        "See `tallymq node list` for the names.",
    )
    UNKNOWN_SHARD = _row(
        "SERVICE-011 UNKNOWN_SHARD NOT_FOUND",
        "The cluster has no shard with this number.",
        "See `tallymq shard list`. Shards are numbered from 0.",
    )
    NO_AUTHORITY = _row(
        "SERVICE-012 NO_AUTHORITY FAILED_PRECONDITION",
        "No node that can lead the metadata shard has the cluster CA's key, so none can sign certificates.",
        "Set `peer_ca_key` on a node that `tallymq shard show 0` lists as a voter, send it SIGHUP, and retry.",
    )
    COPIES_LEAVING = _row(
        "SERVICE-013 COPIES_LEAVING UNAVAILABLE",
        "The node's previous replicas are still being removed from their shards.",
        "The join is retried automatically; `tallymq operation list` shows the progress.",
        retryable=True,
    )
    WOULD_LOSE_QUORUM = _row(
        "SERVICE-014 WOULD_LOSE_QUORUM FAILED_PRECONDITION",
        "The change would leave a shard without a reachable majority.",
        "Bring the unreachable nodes back, or replace a dead one with `tallymq node replace OLD NEW`. If a majority is "
        "lost for good, see `tallymqd recover`.",
    )
    LAST_COPY = _row(
        "SERVICE-015 LAST_COPY FAILED_PRECONDITION",
        "The change would remove the only complete and reachable replica of a shard.",
        "Bring another node back or add one, and wait until it has caught up.",
    )
    NODE_UNREACHABLE = _row(
        "SERVICE-016 NODE_UNREACHABLE UNAVAILABLE",
        "The node is not connected to the node that handled this request.",
        "Check `tallymq cluster health`, and retry when the node is back.",
        retryable=True,
    )
    NOT_CAUGHT_UP = _row(
        "SERVICE-017 NOT_CAUGHT_UP UNAVAILABLE",
        "The node's replica is too far behind, in replicating or in applying, to lead the shard.",
        "Retry when it has caught up; `tallymq shard show SHARD` shows its progress.",
        retryable=True,
    )
    NOT_A_VOTER = _row(
        "SERVICE-018 NOT_A_VOTER FAILED_PRECONDITION",
        "The node is not a voter in the shard, so it cannot lead it.",
        "See `tallymq shard show SHARD` for the voters.",
    )
    TRANSFER_FAILED = _row(
        "SERVICE-019 TRANSFER_FAILED UNAVAILABLE",
        "The leadership transfer did not finish in time; the current leader continues for now.",
        "Check the leader with `tallymq shard show SHARD`, and retry.",
        definite=False,
        retryable=True,
    )
    REGISTRY_NOT_READY = _row(
        "SERVICE-020 REGISTRY_NOT_READY UNAVAILABLE",
        "Some of the cluster's nodes are not in its registry yet.",
        "Retry shortly.",
        retryable=True,
    )
    CHANGE_IN_PROGRESS = _row(
        "SERVICE-021 CHANGE_IN_PROGRESS UNAVAILABLE",
        "The shard's leader is busy with another membership change, or was only just elected.",
        "Retry shortly.",
        retryable=True,
    )
    NOT_AN_OPERATOR = _row(
        "SERVICE-022 NOT_AN_OPERATOR PERMISSION_DENIED",
        "Only operators may change the cluster's nodes, manage users or decide transactions manually.",
        "Pass an administrator's access key with --credential-file; `tallymq auth recover` creates the first. Or, on "
        "the nodes, add the client certificate's common name to `operators` and its CA to `client_ca`, and set "
        "`client_certificate_required`. Then present the certificate with --tls-cert and --tls-key.",
    )
    SINGLE_NODE = _row(
        "SERVICE-023 SINGLE_NODE FAILED_PRECONDITION",
        "This node is configured as a single node: it has no peer address, so other nodes cannot reach it.",
        "List it in its `members` setting with its peer and client addresses, restart it, then add the new node.",
    )
    MEMBERSHIP_ENDED = _row(
        "SERVICE-024 MEMBERSHIP_ENDED FAILED_PRECONDITION",
        "This node was permanently removed from the cluster; its peers ignore it.",
        "To rejoin this machine, run `tallymq node add NAME` and join with an empty --data.",
    )
    JOINT_UNSUPPORTED = _row(
        "SERVICE-025 JOINT_UNSUPPORTED UNIMPLEMENTED",
        "A replica of the shard runs, or may run, a version that does not support transactions spanning several "
        "frames.",
        "Prepare each record as its own transaction, or retry when all nodes are up and run the same version.",
    )
    GROUP_IN_USE = _row(
        "SERVICE-026 GROUP_IN_USE FAILED_PRECONDITION",
        "The group has consumers, so it was not deleted.",
        "Stop them first; `tallymq group show NAME` shows how many there are.",
    )
    UPGRADE_UNFINISHED = _row(
        "SERVICE-027 UPGRADE_UNFINISHED UNIMPLEMENTED",
        "A node runs, or may run, a version that does not support this request.",
        "Retry when all nodes are up and run the same version (`tallymq node list`), or remove a node that stays down.",
    )
    WRONG_ADDRESS = _row(
        "SERVICE-028 WRONG_ADDRESS INVALID_ARGUMENT",
        "The new machine advertised an address that the other nodes cannot reach.",
        "Restart it with --listen and --listen-peers set to addresses that the other machines can reach.",
    )
    OTHER_CLUSTER = _row(
        "SERVICE-029 OTHER_CLUSTER UNAVAILABLE",
        "This node belongs to a different cluster than the one the call is for.",
        "If this is the intended cluster, name it (`cluster=` in Python, `--cluster` in tallymq) and restart the "
        "program.",
        retryable=True,
    )
    TOPIC_THROTTLED = _row(
        "SERVICE-030 TOPIC_THROTTLED RESOURCE_EXHAUSTED",
        "The topic receives more messages than its rate limit allows.",
        "Retry after the time that the error gives. `tallymq topic update NAME --max-rate` changes the limit.",
        retryable=True,
    )
    LOAD_SHED = _row(
        "SERVICE-031 LOAD_SHED RESOURCE_EXHAUSTED",
        "The node is overloaded and sheds new messages of this topic's class.",
        "Retry after the time that the error gives. If this lasts, send less or add nodes.",
        retryable=True,
    )
    CLIENT_TOO_OLD = _row(
        "SERVICE-032 CLIENT_TOO_OLD FAILED_PRECONDITION",
        "The client library is too old to get a right result from this server.",
        "Upgrade the library. A client of your own sets `accepts_more_deliveries` if it sets `key_records_max`.",
    )
    # Mirrors.
    UNKNOWN_MIRROR = _row(
        "MIRROR-001 UNKNOWN_MIRROR NOT_FOUND",
        "There is no such mirror.",
        "A mirror belongs to the cluster that it copies to; `tallymq mirror list` shows them there.",
    )
    ILLEGAL_MIRROR = _row(
        "MIRROR-002 ILLEGAL_MIRROR INVALID_ARGUMENT",
        "The mirror's servers, TLS files or credential cannot be used.",
        "Correct what the message names; see `tallymq mirror create --help`.",
    )
    MIRROR_CONFLICT = _row(
        "MIRROR-003 MIRROR_CONFLICT FAILED_PRECONDITION",
        "The mirror conflicts with the existing ones.",
        "To extend a mirror, name all its topics and groups. To reduce it, delete it first; its position is kept.",
    )
    MIRROR_SAME_NAME = _row(
        "MIRROR-004 MIRROR_SAME_NAME FAILED_PRECONDITION",
        "The source has the name of this cluster.",
        "Give the other site's address. The sites must have been started with different `cluster` settings.",
    )
    MIRROR_TOPIC_DIFFERS = _row(
        "MIRROR-005 MIRROR_TOPIC_DIFFERS FAILED_PRECONDITION",
        "The topic is of another kind at the mirror's source.",
        "Delete the topic at one site, and let `tallymq mirror create` create it there.",
    )
    MIRROR_SOURCE_FAILED = _row(
        "MIRROR-006 MIRROR_SOURCE_FAILED FAILED_PRECONDITION",
        "The mirror's source cannot be read.",
        "Every node must reach the source's servers, and needs `consume` on its topics and `describe` on its groups.",
    )
    MIRROR_POSITION_CHANGED = _row(
        "MIRROR-007 MIRROR_POSITION_CHANGED ABORTED",
        "An earlier attempt has already stored these copies.",
        "No action is needed: the mirror continues after them.",
    )
    # Identities, permissions and quotas.
    UNAUTHENTICATED = _row(
        "AUTH-001 UNAUTHENTICATED UNAUTHENTICATED",
        "The credentials are missing, wrong, revoked or expired.",
        "Connect with a valid access key, token or client certificate. `tallymq auth whoami` tests them.",
    )
    PERMISSION_DENIED = _row(
        "AUTH-002 PERMISSION_DENIED PERMISSION_DENIED",
        "The caller has no grant that allows this.",
        "An administrator can add the grant with `tallymq acl grant`. `tallymq auth whoami` lists yours.",
    )
    QUOTA_EXCEEDED = _row(
        "AUTH-003 QUOTA_EXCEEDED RESOURCE_EXHAUSTED",
        "The tenant or user has reached one of its quotas.",
        "Retry after the time that the error gives. `tallymq tenant usage` shows the quotas and their use.",
        retryable=True,
    )
    USER_EXISTS = _row(
        "AUTH-004 USER_EXISTS ALREADY_EXISTS",
        "A user with this name already exists.",
        "Choose another name, or give the user a new key with `tallymq user add-key NAME`.",
    )
    UNKNOWN_USER = _row(
        "AUTH-005 UNKNOWN_USER NOT_FOUND",
        "The user does not exist.",
        "Check the name with `tallymq user list`.",
    )
    KEY_EXISTS = _row(
        "AUTH-006 KEY_EXISTS ALREADY_EXISTS",
        "Another access key has this ID.",
        "Generate a new ID and secret.",
    )
    UNKNOWN_KEY = _row(
        "AUTH-007 UNKNOWN_KEY NOT_FOUND",
        "The user has no access key with this ID.",
        "`tallymq user show NAME` lists its keys.",
    )
    TOO_MANY_KEYS = _row(
        "AUTH-008 TOO_MANY_KEYS FAILED_PRECONDITION",
        "The user already has two access keys.",
        "Delete one with `tallymq user delete-key NAME KEY_ID` first.",
    )
    TOO_MANY_USERS = _row(
        "AUTH-009 TOO_MANY_USERS FAILED_PRECONDITION",
        "The cluster already has 5,000 principals with keys or grants, or the tenant has 500.",
        "Delete those that are no longer needed with `tallymq user delete`.",
    )
    UNKNOWN_GRANT = _row(
        "AUTH-010 UNKNOWN_GRANT NOT_FOUND",
        "The principal has none of these grants.",
        "Revoke a grant exactly as `tallymq acl list` shows it. A part of a prefix cannot be revoked.",
    )
    TOO_MANY_GRANTS = _row(
        "AUTH-011 TOO_MANY_GRANTS FAILED_PRECONDITION",
        "A principal can have at most 100 grants.",
        "Grant by prefix, as in --topic 'orders.*'.",
    )
    LAST_ADMINISTRATOR = _row(
        "AUTH-012 LAST_ADMINISTRATOR FAILED_PRECONDITION",
        "The cluster would have no active administrator with an access key that never expires.",
        "Create another user and run `tallymq acl grant NAME --role admin --all` first.",
    )
    UNKNOWN_TENANT = _row(
        "AUTH-013 UNKNOWN_TENANT NOT_FOUND",
        "The tenant does not exist.",
        "Check the name with `tallymq tenant list`, or create it with `tallymq tenant create NAME`.",
    )
    TENANT_NOT_EMPTY = _row(
        "AUTH-014 TENANT_NOT_EMPTY FAILED_PRECONDITION",
        "The tenant still has topics, consumer groups, webhooks, users or grants.",
        "Delete them first.",
    )
    TOO_MANY_QUOTAS = _row(
        "AUTH-015 TOO_MANY_QUOTAS FAILED_PRECONDITION",
        "A cluster can have at most 1,000 tenants, and 7,000 users with quotas.",
        "Delete a tenant, or turn off all quotas of a user.",
    )
    # Webhooks.
    UNKNOWN_WEBHOOK = _row(
        "WEBHOOK-001 UNKNOWN_WEBHOOK NOT_FOUND",
        "The group has no webhook.",
        "See `tallymq webhook list`. For the webhook of a producer group, add `--checks`.",
    )
    WEBHOOK_EXISTS = _row(
        "WEBHOOK-002 WEBHOOK_EXISTS ALREADY_EXISTS",
        "The group already has a webhook, with other settings or another secret.",
        "Change it with `tallymq webhook update`, or give the new one its own `--group`.",
    )
    TOO_MANY_WEBHOOKS = _row(
        "WEBHOOK-003 TOO_MANY_WEBHOOKS FAILED_PRECONDITION",
        "A cluster can have 1,000 webhooks with a total concurrency of 8,192, and a tenant 100 with 1,024.",
        "Delete a webhook, or lower the `--concurrency` of some.",
    )
    TARGET_NOT_ALLOWED = _row(
        "WEBHOOK-004 TARGET_NOT_ALLOWED FAILED_PRECONDITION",
        "No running node or gateway may send webhooks to this host and port.",
        "An operator must add them to the setting `webhook_targets`, which is empty by default.",
    )
    INVALID_WEBHOOK_URL = _row(
        "WEBHOOK-005 INVALID_WEBHOOK_URL INVALID_ARGUMENT",
        "The URL cannot be used for a webhook.",
        "Write it as https://HOST/PATH. The receiver authenticates requests by their signature.",
    )
    INVALID_WEBHOOK_SECRET = _row(
        "WEBHOOK-006 INVALID_WEBHOOK_SECRET INVALID_ARGUMENT",
        "A webhook's secret is `whsec_` and the base64 of 24 to 64 random bytes.",
        "`echo whsec_$(openssl rand -base64 32)` prints one.",
    )
    # Backups.
    BACKUP_INTERRUPTED = _row(
        "BACKUP-001 BACKUP_INTERRUPTED UNAVAILABLE",
        "The backup was interrupted.",
        "Check `tallymq cluster health` and create it again. Earlier backups are unaffected.",
        retryable=True,
    )
    UNKNOWN_BACKUP = _row(
        "BACKUP-002 UNKNOWN_BACKUP NOT_FOUND",
        "There is no such backup.",
        "`tallymq backup list URL` shows the backups.",
    )
    BACKUP_DAMAGED = _row(
        "BACKUP-003 BACKUP_DAMAGED DATA_LOSS",
        "A file of the backup is damaged or missing.",
        "`tallymq backup verify URL --all` finds the intact backups. Create the next one with --full.",
    )
    BACKUP_TOO_NEW = _row(
        "BACKUP-004 BACKUP_TOO_NEW FAILED_PRECONDITION",
        "A later version of TallyMQ wrote the backup.",
        "Use that version or a later one.",
    )
    BACKUP_LOCKED = _row(
        "BACKUP-005 BACKUP_LOCKED UNAVAILABLE",
        "A backup and a prune cannot run at the same URL at once.",
        "Try again later. The lock file of a killed command expires after ten minutes, or you can delete it.",
        retryable=True,
    )
    BACKUP_STORAGE_FAILED = _row(
        "BACKUP-006 BACKUP_STORAGE_FAILED UNAVAILABLE",
        "The directory or bucket of the backups cannot be read or written.",
        "Check the URL, the permissions and the free space; for S3 also AWS_ENDPOINT_URL and the credentials.",
        retryable=True,
    )
    BACKUP_URL_INVALID = _row(
        "BACKUP-007 BACKUP_URL_INVALID INVALID_ARGUMENT",
        "Backups cannot be stored at this URL.",
        "S3 is configured by AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.",
    )
    BACKUP_OF_OTHER_CLUSTER = _row(
        "BACKUP-008 BACKUP_OF_OTHER_CLUSTER FAILED_PRECONDITION",
        "The URL holds the backups of another cluster.",
        "Give each cluster its own directory or prefix.",
    )
    # The HTTP API.
    UNKNOWN_PATH = _row(
        "HTTP-001 UNKNOWN_PATH NOT_FOUND",
        "The HTTP API has no such path.",
        "See /openapi.json for the paths. Write a slash in a topic or group name as %2F.",
    )
    METHOD_NOT_ALLOWED = _row(
        "HTTP-002 METHOD_NOT_ALLOWED UNIMPLEMENTED",
        "The path does not support this HTTP method.",
        "Use a method that the Allow header lists, as in `curl -X POST`.",
    )
    REQUEST_TOO_LARGE = _row(
        "HTTP-003 REQUEST_TOO_LARGE INVALID_ARGUMENT",
        "The body of the request is too large.",
        "Send less at once. Store large payloads elsewhere and send a reference.",
    )
    REQUEST_HEAD_TOO_LARGE = _row(
        "HTTP-004 REQUEST_HEAD_TOO_LARGE INVALID_ARGUMENT",
        "The request's head exceeds 64 KiB or 192 headers, or its URL or one header exceeds 8 KiB.",
        "Send large message headers in the JSON form of the message.",
    )
    UNSUPPORTED_MEDIA_TYPE = _row(
        "HTTP-005 UNSUPPORTED_MEDIA_TYPE INVALID_ARGUMENT",
        "The call does not support the request's Content-Type or Content-Encoding.",
        "Send the body uncompressed, with a type that /openapi.json lists for the call.",
    )
    REQUEST_TOO_SLOW = _row(
        "HTTP-006 REQUEST_TOO_SLOW DEADLINE_EXCEEDED",
        "The request did not arrive in time.",
        "Send the head within 5 s and the body within 60 s, without a pause of 10 s. Check Content-Length.",
        retryable=True,
    )
    CROSS_ORIGIN = _row(
        "HTTP-007 CROSS_ORIGIN PERMISSION_DENIED",
        "A browser sent the request on behalf of a page from another origin.",
        "Call the API from a server, or serve the page and the API from one origin. A proxy should pass Host on with "
        "its port, and its name must be in the setting `http_hosts`.",
    )
    UNKNOWN_HOST = _row(
        "HTTP-008 UNKNOWN_HOST PERMISSION_DENIED",
        "The HTTP API is not configured to be reached by this host name or route.",
        "Add the name that clients use, such as that of a proxy or load balancer, to the setting `http_hosts`.",
    )
    TLS_REQUIRED = _row(
        "HTTP-009 TLS_REQUIRED PERMISSION_DENIED",
        "This server requires TLS from its clients, and the request was sent without.",
        "Use https:// on the same port, as in `curl --cacert FILE`.",
    )
    INVALID_CLOUD_EVENT = _row(
        "HTTP-010 INVALID_CLOUD_EVENT INVALID_ARGUMENT",
        "The request is not a valid CloudEvent 1.0.",
        "Give specversion, id, source and type, and use only lower-case letters and digits in attribute names.",
    )
    NOT_READY = _row(
        "HTTP-011 NOT_READY UNAVAILABLE",
        "The server is starting and does not serve requests yet.",
        "Retry shortly, or send the request to another node.",
        retryable=True,
    )
    # Restores and recoveries.
    EARLIER_EPOCH = _row(
        "RECOVERY-001 EARLIER_EPOCH FAILED_PRECONDITION",
        "The transaction is from before the cluster was restored or recovered, so this decision needs an operator.",
        "It may have committed although its marker row is gone. Look it up in your own data and decide it: "
        "`tallymq transaction list --earlier-epoch`.",
    )
    # MQTT.
    SESSION_TAKEN_OVER = _row(
        "MQTT-001 SESSION_TAKEN_OVER ABORTED",
        "Another connection has taken over this MQTT session.",
        "Give each device its own client ID.",
    )
    MQTT_LIMIT_REACHED = _row(
        "MQTT-002 MQTT_LIMIT_REACHED RESOURCE_EXHAUSTED",
        "A limit on MQTT sessions, subscriptions, wills or retained messages was reached.",
        "The MQTT guide lists the limits. An empty retained message deletes the stored one.",
    )
    ILLEGAL_MQTT_TOPIC = _row(
        "MQTT-003 ILLEGAL_MQTT_TOPIC INVALID_ARGUMENT",
        "The MQTT topic name or filter is invalid.",
        "Use a name such as `sensors/7/temperature`, or a filter such as `sensors/+/temperature` or `sensors/#`.",
    )


REFUSALS: tuple[Refusal, ...] = tuple(error.row for error in Error)

CLIENT: tuple[Refusal, ...] = (
    _row(
        "SDK-001 CONFIGURATION_ERROR",
        "The program's configuration or arguments are invalid, as the error's text explains; nothing was sent.",
        "",
    ),
    _row(
        "SDK-002 FORKED_HANDLE",
        "A transaction, half message or AsyncTally from before a fork was used after the fork.",
        "Create it in the process that uses it. A Tally reconnects automatically after a fork.",
    ),
    _row(
        "SDK-003 CLOSED",
        "The client was closed.",
        "Create a new client, or use this one before close().",
    ),
    _row(
        "SDK-004 UNAVAILABLE",
        "No node was reachable, or the shard had no leader, before the timeout.",
        "Check `tallymq cluster health`; the call is safe to retry.",
        retryable=True,
    ),
    _row(
        "SDK-005 OUTCOME_UNKNOWN",
        "The request was sent, but no reply arrived in time: it may have happened.",
        "If the error is marked retryable, the call is safe to repeat. A publish needs a request_id for that.",
        definite=False,
        retryable=True,
    ),
    _row(
        "SDK-006 DECODE_ERROR",
        "A message's body could not be decoded as requested.",
        "",
    ),
    _row(
        "SDK-007 MEMORY_FULL",
        "The in-memory broker (`memory://`) has no space for this message; nothing was stored.",
        "Give the test its own broker, or raise the limit with Broker(bytes_max=...).",
    ),
    _row(
        "SDK-008 STALE_ATTEMPT",
        "A delivery reached its handler after a later delivery of the same key had been handled; it changed nothing.",
        "If this happens often, handlers run longer than lease_s, or the process is paused for that long.",
        retryable=True,
    ),
    _row(
        "SDK-009 SAGA_EXISTS",
        "A saga with this name and id was started before; no second one was started.",
        "Let the error roll your transaction back, so that its other changes are not made twice either.",
    ),
)
"""The errors that the Python client raises itself. They have no gRPC status, and one may share its name with an error
of the broker. The hint is empty if the raised error's own text says what to do."""

BY_NAME: dict[str, Refusal] = {refusal.name: refusal for refusal in REFUSALS}
"""The broker's errors by name, as sent in `google.rpc.ErrorInfo.reason` and `Refusal.name`."""

BY_CODE: dict[str, Refusal] = {refusal.code: refusal for refusal in REFUSALS}

CLIENT_BY_NAME: dict[str, Refusal] = {refusal.name: refusal for refusal in CLIENT}
