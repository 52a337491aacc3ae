"""Leaves and checks what is stored since 0.8.0: whose turn it is, ended postponements, and a topic beside another."""

from tallymq.proto import broker_pb2 as pb
from tests.compatibility.batches_and_waits import DAY_MS
from tests.compatibility.broker_calls import calls, next_lease, send
from tests.compatibility.cli import Cli
from tests.compatibility.comparison import recorded_part


def leave_work(administrator: Cli, name: str, pending_s: int) -> dict:
    """Use topics whose names begin with `name`, and return the notes for `check_work`."""
    administrator.run(f"topic create {name} --queues 1")
    administrator.run(f"topic create {name}-beside --queues 2 --beside {name}")
    with calls(administrator) as call:
        send(call, name, [b"leased", b"due"])
        receipts = [message.receipt for message in next_lease(call, name, name)]
        assert call("Release", pb.ReleaseLeaseRequest(receipts=receipts, delay_ms=DAY_MS)).delayed
        send(call, name, [b"new"])
        assert administrator.run(f"group retry {name}")["retried"] == 2
        # A due message fills this lease, so the next one belongs to the new message.
        (leased,) = next_lease(call, name, name, max_messages=1, lease_ms=pending_s * 1_000)
        assert leased.body == b"leased"
    return {"beside": administrator.run(f"topic show {name}-beside")}


def check_work(administrator: Cli, name: str, notes: dict, *, is_refunded: bool) -> None:
    """Check it after `pending_s`, and before a day has passed. Since 0.11.0, an expired lease `is_refunded`."""
    beside = administrator.run(f"topic show {name}-beside")
    assert recorded_part(beside, notes["beside"]) == notes["beside"]
    with calls(administrator) as call:
        messages = [next_lease(call, name, name, max_messages=1)[0] for _ in range(3)]
    in_turn = [(b"new", 1), (b"due", 1)]
    expected = [(b"leased", 1), *in_turn] if is_refunded else [*in_turn, (b"leased", 2)]
    found = [(message.body, message.attempt) for message in messages]
    assert found == expected, found
