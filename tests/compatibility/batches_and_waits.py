"""Leaves and checks what is stored since 0.7.0: postponed messages, hourly rates, reserved tokens and batches."""

import grpc
import pytest

from tallymq.proto import broker_pb2 as pb
from tests.compatibility.broker_calls import Call, calls, next_lease, send
from tests.compatibility.cli import Cli

DAY_MS = 86_400_000
RUN = [b"first", b"second", b"third"]


def _prepare_batch(call: Call, name: str) -> list[pb.PrepareTransactionReply]:
    """Prepare eight transactions, whose keys put some of them into different queues of one shard."""
    batch = pb.PrepareBatchRequest()
    for key in "abcdefgh":
        message = pb.Message(topic=f"{name}-batch", key=key)
        request_id = f"{name}-{key}"
        batch.transactions.add(producer_group=name, request_id=request_id, check_after_ms=DAY_MS, messages=[message])
    results = call("PrepareBatch", batch).results
    assert all(result.HasField("reply") for result in results), results
    return [result.reply for result in results]


def leave_work(administrator: Cli, name: str, pending_s: int) -> dict:
    """Use topics whose names begin with `name`, and return the notes for `check_work`."""
    administrator.run(f"topic create {name}-postponed --queues 1")
    administrator.run(f"topic create {name}-run --queues 1 --order key")
    administrator.run(f"topic create {name}-batch --queues 8")
    administrator.run(f"group create {name}-slow --max-rate 20/m")
    administrator.run(f"acl grant admin --permission decide --producer-group {name}")
    with calls(administrator) as call:
        send(call, f"{name}-postponed", [b"due", b"tomorrow"])
        due, tomorrow = next_lease(call, f"{name}-postponed", name)
        for message, delay_ms in ((due, pending_s * 1_000), (tomorrow, DAY_MS)):
            assert call("Release", pb.ReleaseLeaseRequest(receipts=[message.receipt], delay_ms=delay_ms)).delayed

        send(call, f"{name}-run", RUN, key="k")
        run = next_lease(call, f"{name}-run", name, max_per_key=len(RUN), lease_ms=pending_s * 1_000)
        tokens = {message.fencing_token for message in run}
        assert len(tokens) == len(RUN)

        transactions = [reply.id for reply in _prepare_batch(call, name)]
    return {"tomorrow": tomorrow.id, "last token": max(tokens), "transactions": transactions}


def _roll_back_as_operator(administrator: Cli, call: Call, reply: pb.PrepareTransactionReply) -> None:
    """After a restore, a producer can only commit the transactions that were in doubt."""
    with pytest.raises(grpc.RpcError, match="EARLIER_EPOCH"):
        call("Rollback", pb.EndTransactionRequest(transaction_id=reply.transaction_id))
    administrator.run("transaction rollback --reason restored --yes", reply.id)


def check_work(administrator: Cli, name: str, notes: dict, *, is_restored: bool) -> None:
    """Check it after `pending_s`, and before a day has passed."""
    assert administrator.run(f"group show {name}-slow")["max_rate_per_hour"] == 1_200
    with calls(administrator) as call:
        (due,) = next_lease(call, f"{name}-postponed", name)
        assert due.body == b"due"
        assert due.attempt == 1
        assert "postponed by its handler" in str(administrator.run("message trace", notes["tomorrow"]))

        first = next_lease(call, f"{name}-run", name)[0]
        assert first.body == RUN[0]
        assert first.fencing_token > notes["last token"]

        repeated = _prepare_batch(call, name)
        assert [reply.id for reply in repeated] == notes["transactions"]
        committed, *others = repeated
        call("Commit", pb.EndTransactionRequest(transaction_id=committed.transaction_id))
        for reply in others:
            if is_restored:
                _roll_back_as_operator(administrator, call, reply)
            else:
                call("Rollback", pb.EndTransactionRequest(transaction_id=reply.transaction_id))
        assert [message.id for message in next_lease(call, f"{name}-batch", name)] == list(committed.message_ids)
