"""The handlers of the Broker service. Each decodes its request, calls `SimpleBroker` and encodes the result."""

from collections.abc import Sequence
from functools import partial
from typing import Any

from msgspec.structs import asdict

from tallymq.proto import broker_pb2
from tallymq.proto.broker_logic.group_claims import claim_of, verdict_message
from tallymq.proto.broker_logic.validation import check_heartbeat, check_items
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.simple.batches import TRANSACTIONS_MAX, run_batch
from tallymq.service.core.simple.errors import check_transaction_size
from tallymq.service.core.simple.layouts import topic_of_layout
from tallymq.service.core.simple.model import MESSAGES_MAX, Message, TransactionCheck, fields_of
from tallymq.service.core.transactions.sessions import unless_stalled
from tallymq.service.fronts.grpc.calls import Calls, GenericHandler, Writer, read_first
from tallymq.service.fronts.grpc.fields import READ_REQUEST_BYTES_MAX, RECEIVE_BYTES_MAX, WAITING_REQUEST_BYTES_MAX
from tallymq.service.fronts.grpc.intake import Context
from tallymq.service.fronts.grpc.server import GrpcService
from tallymq.service.fronts.grpc.status import STATUS

SERVICE = "tallymq.v1.Broker"
_HEARTBEAT = broker_pb2.TransactionCheck(heartbeat=True)


def simple_service(settings: ServerSettings) -> GrpcService:
    """Return the Broker service."""
    return GrpcService(SERVICE, [broker_pb2.DESCRIPTOR], lambda core: _Handlers(core).handler(settings))


class _Handlers:
    def __init__(self, core: Core) -> None:
        self._core = core
        self._simple = core.simple

    def handler(self, settings: ServerSettings) -> GenericHandler:
        core = self._core
        limits = {"Checks": settings.sessions_max, "Receive": settings.subscriptions_max}
        limits |= dict.fromkeys(("Read", "ClaimGroup"), settings.subscriptions_max)
        calls = Calls(
            SERVICE, core, limits, metric_prefix="Broker.", full_text=True, reads={"Read"}, leases={"Receive"}
        )
        calls.unary("Send", broker_pb2.SendRequest, self.send, bytes_max=RECEIVE_BYTES_MAX)
        calls.unary("GetLayout", broker_pb2.GetLayoutRequest, self.get_layout)
        calls.unary("Cancel", broker_pb2.CancelRequest, self.cancel)
        calls.unary("Prepare", broker_pb2.PrepareTransactionRequest, self.prepare, bytes_max=RECEIVE_BYTES_MAX)
        calls.unary("Commit", broker_pb2.EndTransactionRequest, self.commit)
        calls.unary("Rollback", broker_pb2.EndTransactionRequest, self.rollback)
        calls.unary("PrepareBatch", broker_pb2.PrepareBatchRequest, self.prepare_batch)
        calls.unary("CommitBatch", broker_pb2.EndBatchRequest, self.commit_batch)
        calls.unary("RollbackBatch", broker_pb2.EndBatchRequest, self.rollback_batch)
        # On the wire, a server stream is a bidirectional one whose client sends one message.
        calls.stream("Checks", self.checks)
        calls.unary("Receive", broker_pb2.ReceiveRequest, self.receive, bytes_max=WAITING_REQUEST_BYTES_MAX)
        calls.unary("ClaimGroup", broker_pb2.ClaimGroupRequest, self.claim_group, bytes_max=WAITING_REQUEST_BYTES_MAX)
        calls.unary("Read", broker_pb2.BroadcastRequest, self.read, bytes_max=READ_REQUEST_BYTES_MAX)
        calls.unary("Ack", broker_pb2.AckRequest, self.ack)
        calls.unary("Nack", broker_pb2.NackRequest, self.nack)
        calls.unary("Release", broker_pb2.ReleaseLeaseRequest, self.release)
        calls.unary("Extend", broker_pb2.ExtendLeaseRequest, self.extend)
        return calls.handler()

    async def send(self, request: broker_pb2.SendRequest, principal: Principal) -> broker_pb2.SendReply:
        sent = await self._simple.send(principal, _messages(request.messages), request_id=request.request_id)
        return broker_pb2.SendReply(**asdict(sent))

    async def get_layout(self, request: broker_pb2.GetLayoutRequest, principal: Principal) -> broker_pb2.GetLayoutReply:
        return broker_pb2.GetLayoutReply(layout=await self._simple.layout(principal, request.topic))

    async def cancel(self, request: broker_pb2.CancelRequest, principal: Principal) -> broker_pb2.CancelReply:
        return broker_pb2.CancelReply(already_cancelled=await self._simple.cancel(principal, request.message_id))

    async def prepare(
        self, request: broker_pb2.PrepareTransactionRequest, principal: Principal, *, in_batch: bool = False
    ) -> broker_pb2.PrepareTransactionReply:
        check_transaction_size(len(request.messages))
        prepared = await self._simple.prepare(
            principal,
            request.producer_group,
            _messages(request.messages),
            request_id=request.request_id,
            check_after_ms=request.check_after_ms,
            database=request.database,
            database_instance=request.database_instance,
            in_batch=in_batch,
        )
        return broker_pb2.PrepareTransactionReply(**asdict(prepared))

    async def commit(
        self, request: broker_pb2.EndTransactionRequest, principal: Principal, *, in_batch: bool = False
    ) -> broker_pb2.EndTransactionReply:
        await self._simple.commit(principal, request.transaction_id, in_batch=in_batch)
        return broker_pb2.EndTransactionReply()

    async def rollback(
        self, request: broker_pb2.EndTransactionRequest, principal: Principal, *, in_batch: bool = False
    ) -> broker_pb2.EndTransactionReply:
        await self._simple.rollback(principal, request.transaction_id, in_batch=in_batch)
        return broker_pb2.EndTransactionReply()

    async def prepare_batch(
        self, request: broker_pb2.PrepareBatchRequest, principal: Principal
    ) -> broker_pb2.PrepareBatchReply:
        check_items(len(request.transactions), 1, TRANSACTIONS_MAX, "transactions")
        check_items(sum([len(each.messages) for each in request.transactions]), 0, MESSAGES_MAX, "messages")
        prepare = partial(self.prepare, principal=principal, in_batch=True)
        outcomes = await self._simple.delay_refused_batch(principal, await run_batch(prepare, request.transactions))
        return broker_pb2.PrepareBatchReply(results=self._results("Prepare", outcomes))

    async def commit_batch(self, request: broker_pb2.EndBatchRequest, principal: Principal) -> broker_pb2.EndBatchReply:
        commit = partial(self.commit, principal=principal, in_batch=True)
        outcomes = await run_batch(commit, request.transactions)
        return broker_pb2.EndBatchReply(results=self._results("Commit", outcomes))

    async def rollback_batch(
        self, request: broker_pb2.EndBatchRequest, principal: Principal
    ) -> broker_pb2.EndBatchReply:
        rollback = partial(self.rollback, principal=principal, in_batch=True)
        outcomes = await run_batch(rollback, request.transactions)
        return broker_pb2.EndBatchReply(results=self._results("Rollback", outcomes))

    def _results(self, method: str, outcomes: Sequence[object]) -> list[dict[str, object]]:
        """Return the results of a batch. The metrics also count each of its transactions as a call of `method`."""
        results: list[dict[str, object]] = []
        for outcome in outcomes:
            if isinstance(outcome, Refused):
                self._core.metrics.count_call(f"Broker.{method}", outcome.name)
                results.append({"error": _error_message(outcome)})
            else:
                self._core.metrics.count_call(f"Broker.{method}", "OK")
                results.append({"reply": outcome})
        return results

    async def checks(self, context: Context, principal: Principal) -> None:
        request = await read_first(context, broker_pb2.ChecksRequest)
        check_heartbeat(request.heartbeat_ms)
        async with self._simple.checks(principal, request.producer_group, client="gRPC Checks") as stream:
            # Proxies and clients see the stream as open once they have its headers.
            await context.send_initial_metadata(())
            writer = Writer(context)
            while True:
                checks = await stream.take(wait_ms=request.heartbeat_ms or None)
                message = _check_message(checks[0]) if checks else _HEARTBEAT
                await unless_stalled(writer.write(message.SerializeToString()))

    async def receive(self, request: broker_pb2.ReceiveRequest, principal: Principal) -> broker_pb2.ReceiveReply:
        found = await self._simple.receive(
            principal,
            request.topic,
            request.consumer_group,
            max_messages=request.max_messages,
            max_per_key=request.max_per_key,
            wait_ms=request.wait_ms,
            lease_ms=request.lease_ms,
            start_at_latest=request.start_at_latest,
            start_at_time_ms=request.start_at_time_ms,
            tags=request.tags,
            where=request.where,
            manual_attempts=request.manual_attempts,
            filter_mark=request.filter_mark,
            decompress=request.decompress,
        )
        return broker_pb2.ReceiveReply(messages=map(fields_of, found))

    async def claim_group(
        self, request: broker_pb2.ClaimGroupRequest, principal: Principal
    ) -> broker_pb2.ClaimGroupReply:
        claim = claim_of(request)
        verdict = await self._simple.claim_group(
            principal, request.topic, request.consumer_group, claim, request.wait_ms
        )
        return verdict_message(verdict)

    async def read(self, request: broker_pb2.BroadcastRequest, principal: Principal) -> broker_pb2.BroadcastReply:
        given = {field.name: getattr(request, field.name) for field in request.DESCRIPTOR.fields}
        found = await self._simple.read(principal, **given)
        return broker_pb2.BroadcastReply(**dict[str, Any](asdict(found), messages=map(fields_of, found.messages)))

    async def ack(self, request: broker_pb2.AckRequest, principal: Principal) -> broker_pb2.SettleReply:
        await self._simple.ack(principal, request.receipts)
        return broker_pb2.SettleReply()

    async def nack(self, request: broker_pb2.NackRequest, principal: Principal) -> broker_pb2.SettleReply:
        await self._simple.nack(
            principal,
            request.receipts,
            delay_ms=request.delay_ms,
            reason=request.reason,
            dead_letter=request.dead_letter,
        )
        return broker_pb2.SettleReply()

    async def release(self, request: broker_pb2.ReleaseLeaseRequest, principal: Principal) -> broker_pb2.SettleReply:
        await self._simple.release(principal, request.receipts, delay_ms=request.delay_ms)
        return broker_pb2.SettleReply(delayed=request.delay_ms > 0)

    async def extend(self, request: broker_pb2.ExtendLeaseRequest, principal: Principal) -> broker_pb2.SettleReply:
        await self._simple.extend(
            principal, request.receipts, lease_ms=request.lease_ms, begin_attempt=request.begin_attempt
        )
        return broker_pb2.SettleReply()


def _messages(given: Sequence[broker_pb2.Message]) -> list[Message]:
    check_items(len(given), 1, MESSAGES_MAX, "messages")
    return [
        Message(
            _topic_in_layout(each) if each.layout else each.topic,
            each.body,
            each.key,
            each.tag,
            each.headers,
            each.delivery_time_ms,
            each.priority,
            each.keys,
            derived_from=each.derived_from,
            layout=each.layout,
        )
        for each in given
    ]


def _topic_in_layout(message: broker_pb2.Message) -> str:
    if message.topic:
        # An older server would accept such a message and ignore its layout, so a retry could be stored twice.
        raise Refused(Error.MALFORMED_REQUEST, "a message with a layout must leave topic empty")
    return topic_of_layout(message.layout)


def _error_message(error: Refused) -> broker_pb2.TransactionError:
    row = error.row
    return broker_pb2.TransactionError(
        status=STATUS[row.status].value[0],
        code=row.code,
        name=row.name,
        message=error.message,
        hint=row.hint,
        definite=row.definite,
        retryable=row.retryable,
        retry_after_ms=error.retry_after_ms,
    )


def _check_message(check: TransactionCheck) -> broker_pb2.TransactionCheck:
    return broker_pb2.TransactionCheck(**dict[str, Any](asdict(check), messages=map(fields_of, check.messages)))
