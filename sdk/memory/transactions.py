"""The in-memory broker's side of the administrative calls on transactions and their messages. They raise Refused."""

from tallymq.memory.state import State
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import messaging_pb2
from tallymq.proto.broker_logic.encoding import transaction_message
from tallymq.proto.broker_logic.errors import Refused, clipped
from tallymq.proto.broker_logic.validation import LIMIT_DEFAULT, check_text
from tallymq.proto.refusals import Error
from tallymq.txn.messages.check_schedule import UNANSWERED_MAX
from tallymq.txn.model.answers import HalfInfo
from tallymq.txn.model.commands import CheckSent, Decide, Decision, RecordChecks
from tallymq.txn.queries import cross_shard, lookup


class Transactions:
    """Answers the calls that its methods are named after."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._view = state.shard.view

    def list_transactions(self, request: pb.ListTransactionsRequest) -> pb.ListTransactionsReply:
        """Return a page of transactions. No epoch precedes that of a broker in memory."""
        reply, left = pb.ListTransactionsReply(), request.limit or LIMIT_DEFAULT
        for half, record in self._state.shard.transactions():
            is_in_doubt = bool(half.in_doubt >> record & 1)
            is_unanswered = is_in_doubt and half.unanswered >= UNANSWERED_MAX
            reply.in_doubt_total += is_in_doubt
            reply.unanswered_total += is_unanswered
            place = half.index.to_bytes(8) + half.batch.to_bytes(4) + record.to_bytes(4)
            if (
                place >= request.after
                and not (reply.next or request.earlier_epoch)
                and not (is_in_doubt and self._follows_coordinator(half))
                and request.producer_group in ("", half.producer_group)
                and (not request.older_ms or half.prepared_ms + request.older_ms <= self._state.now_ms)
                and (is_unanswered if request.unanswered else is_in_doubt or not request.in_doubt)
            ):
                if len(reply.transactions) == left:
                    reply.next = place
                else:
                    reply.transactions.append(self._message(half, record))
        return reply

    def get_transaction(self, request: pb.GetTransactionRequest) -> pb.GetTransactionReply:
        """Return a transaction, without its history."""
        return pb.GetTransactionReply(transaction=self._message(*self._find(request.transaction_id)))

    def make_due(self, transaction_id: bytes) -> str:
        """Make the check of a transaction due now. Return its producer group."""
        half, record = cross_shard.decided_by(self._view, *self._find(transaction_id))
        if half.in_doubt >> record & 1:
            self._state.require(RecordChecks((CheckSent(half.index, half.batch, self._state.now_ms, counted=False),)))
        return half.producer_group

    def decide_transaction(self, request: pb.DecideTransactionRequest) -> pb.DecideTransactionReply:
        """Decide a transaction, unless it is decided."""
        check_text(request.operator, 1, 64, "operator")
        reason = clipped(request.reason, 255)
        check_text(reason, 1, 255, "reason")
        half, record = cross_shard.decided_by(self._view, *self._find(request.transaction_id))
        outcomes = (1 << record, 0) if request.commit else (0, 1 << record)
        decision = Decision(half.index, half.batch, half.instance, half.sequence, *outcomes)
        self._state.require(Decide.forced(f"{request.operator}: {reason}", decision))
        decided = self._message(*self._find(request.transaction_id))
        if request.commit != (decided.state == pb.TRANSACTION_STATE_COMMITTED):
            raise Refused(Error.ALREADY_ROLLED_BACK if request.commit else Error.ALREADY_COMMITTED)
        return pb.DecideTransactionReply(transaction=decided)

    def get_message(self, request: pb.GetMessageRequest) -> pb.GetMessageReply:
        """Return a message, with its record unless it is in doubt or rolled back."""
        found = lookup.message(self._view, request.message_id)
        if found is None:
            raise Refused(Error.UNKNOWN_MESSAGE, request.message_id.hex())
        transaction = None if found.half is None else self._message(found.half, found.record)
        record = None
        if transaction is None or transaction.state == pb.TRANSACTION_STATE_COMMITTED:
            record = messaging_pb2.RecordBatch.FromString(self._state.shard.read(found.reference)).records[found.record]
        return pb.GetMessageReply(topic=found.topic, queue=found.queue, transaction=transaction, record=record)

    def _follows_coordinator(self, half: HalfInfo) -> bool:
        """Return whether a half batch is a participant whose coordinator is stored, and so is listed instead."""
        deciding_id = self._state.shard.transaction(half, 0).deciding_id
        return half.coordinator is not None and lookup.transaction(self._view, deciding_id) is not None

    def _find(self, transaction_id: bytes) -> tuple[HalfInfo, int]:
        found = lookup.transaction(self._view, transaction_id)
        if found is None:
            raise Refused(Error.UNKNOWN_TRANSACTION)
        return found

    def _message(self, half: HalfInfo, record: int) -> pb.Transaction:
        return transaction_message(self._state.shard.transaction(half, record))
