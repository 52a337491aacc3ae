"""A server whose idea of the time is wrong still stores what it is sent."""

import pytest

from tests.service.core.simple.calls import message, receive, send


@pytest.mark.parametrize("ahead_ms", [-86_400_000, 86_400_000])
async def test_a_rejected_deadline_is_set_again_by_the_time_of_the_shard(node, stub, monkeypatch, ahead_ms):
    cluster = node.node.parts.cluster
    monkeypatch.setattr(node.node.parts.core.forwarding.directory, "clock_ms", lambda: cluster.clock_ms + ahead_ms)
    await send(stub, message(b"once"))
    assert [each.body for each in await receive(stub)] == [b"once"]
