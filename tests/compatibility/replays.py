"""Leaves and checks what is stored since 0.11.0: bounded replay epochs, group starts and the setters of filters."""

from tallymq import Tally
from tallymq.proto import admin_pb2
from tallymq.proto import broker_pb2 as pb
from tallymq.proto.admin_pb2_grpc import AdminStub
from tests.compatibility.broker_calls import Call, calls, next_lease, send
from tests.compatibility.cli import Cli

BODIES = [b"a", b"b", b"c", b"d", b"e"]


def leave_work(administrator: Cli, name: str) -> dict:
    """Use topics and groups whose names begin with `name`, and return the notes for `check_work`."""
    # The default retention, but stated.
    administrator.run(f"topic create {name} --queues 1 --retention 7d")
    with calls(administrator) as call:
        send(call, name, BODIES)
        _leave_start(administrator, call, name)
        _finish(call, _take(call, name, name, 5), rejected=[b"b"])
        _redrive_first(administrator, name, name)
        _finish(call, _take(call, name, name, 1))
        epochs = {group: _reapply_b_and_c(administrator, call, name, group) for group in (name, f"{name}-left")}
    administrator.run(f"group leave {name}-left {name} --yes")
    administrator.run(f"group create {name}-operator --topic {name} --tags paid")
    administrator.run(f"message consume {name} --group {name}-consumer --tags paid --idle-timeout 1s")
    return {"epochs": epochs}


def _leave_start(administrator: Cli, call: Call, name: str) -> None:
    """Start a group like one that has a dead letter, a redriven message and an unread one."""
    _finish(call, _take(call, name, f"{name}-first", 4), rejected=[b"a", b"c"])
    _redrive_first(administrator, name, f"{name}-first")
    administrator.run(f"group start {name}-second {name} --like {name}-first")


def _redrive_first(administrator: Cli, topic: str, group: str) -> None:
    """The command line would call `time.sleep`, which fails under libfaketime."""
    with calls(administrator, AdminStub) as call:
        call("RedriveDeadLetters", admin_pb2.RedriveDeadLettersRequest(group=group, topic=topic, limit=1))


def _reapply_b_and_c(administrator: Cli, call: Call, topic: str, group: str) -> int:
    """Begin a bounded replay, finish its first message, and return its epoch."""
    administrator.run(f"group create {group} --topic {topic}")
    administrator.run(f"group reset {group} {topic} --to 1 --until 3 --reapply --yes")
    (first,) = _take(call, topic, group, 1)
    assert first.body == b"b"
    assert first.replay_epoch
    _finish(call, [first])
    return first.replay_epoch


def _take(call: Call, topic: str, group: str, count: int) -> list[pb.ReceivedMessage]:
    taken: list[pb.ReceivedMessage] = []
    while len(taken) < count:
        taken += next_lease(call, topic, group, max_messages=count - len(taken))
    return taken


def _finish(call: Call, messages: list[pb.ReceivedMessage], rejected: list[bytes] | None = None) -> None:
    for message in messages:
        if message.body in (rejected or ()):
            call("Nack", pb.NackRequest(receipts=[message.receipt], dead_letter=True))
        else:
            call("Ack", pb.AckRequest(receipts=[message.receipt]))


def check_work(administrator: Cli, name: str, notes: dict) -> None:
    """Check it before a week has passed."""
    assert administrator.run(f"topic show {name}")["has_default_retention"] is False
    with Tally(f"tally://{administrator.server}", credential=administrator.credential) as tally:
        for setter in ("operator", "consumer"):
            assert tally.admin.describe_group(f"{name}-{setter}").group.filter_setters == {name: setter}
    with calls(administrator) as call:
        _check_bounded_epochs(call, name, notes["epochs"])
        assert sorted(each.body for each in _take(call, name, f"{name}-second", 2)) == [b"a", b"e"]
    assert [each["offset"] for each in administrator.run(f"dead-letter list {name}-second {name}")] == [2]


def _check_bounded_epochs(call: Call, name: str, epochs: dict[str, int]) -> None:
    def deliveries(group: str, count: int) -> list[tuple[bytes, int]]:
        return [(each.body, each.replay_epoch) for each in _take(call, name, group, count)]

    # The redriven copy of b is at the end of the queue, and has the epoch of the offset where b first stood.
    epoch = epochs[name]
    assert deliveries(name, 4) == [(b"c", epoch), (b"d", 0), (b"e", 0), (b"b", epoch)]
    # A group that returns to the topic begins again, with the epochs under which its inbox knows the messages.
    epoch = epochs[f"{name}-left"]
    assert deliveries(f"{name}-left", 5) == [(b"a", 0), (b"b", epoch), (b"c", epoch), (b"d", 0), (b"e", 0)]
