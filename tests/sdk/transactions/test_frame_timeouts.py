"""Callers that share a frame but have different timeouts each get an accurate outcome."""

import asyncio
import contextlib
import gc
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tallymq import AsyncTally, Decision, OutcomeUnknown, TallyError, Unavailable
from tests.support.nodes import Cluster, Node
from tests.support.waiting import until
from tests.workloads.publishing import browse_all

TOPIC = "late"
Absent = tuple[AsyncTally, Node]


@pytest.fixture
async def absent(tmp_path: Path) -> AsyncIterator[Absent]:
    """A client that has noticed that its only node is down, and has nothing in flight to it."""
    with Cluster.create(tmp_path / "node", node_count=1) as cluster:
        cluster.start()
        cluster.create_topic(TOPIC, 1)
        async with AsyncTally(cluster.url) as tally:
            await tally.publish(TOPIC, b"first")
            cluster.nodes[0].kill()
            with pytest.raises(TallyError):
                await tally.publish(TOPIC, b"perhaps", timeout_s=1)
            yield tally, cluster.nodes[0]


async def stored(node: Node) -> list[bytes]:
    """Return the queue's messages, except any that may have been sent before the node went down."""
    return [body for body in await asyncio.to_thread(browse_all, node.client_address, TOPIC, 0) if body != b"perhaps"]


@pytest.mark.soak
async def test_a_timeout_in_a_frame_that_continues_has_an_unknown_outcome(absent: Absent) -> None:
    tally, node = absent
    impatient = asyncio.create_task(tally.publish(TOPIC, b"impatient", timeout_s=0.5))
    patient = asyncio.create_task(tally.publish(TOPIC, b"patient", timeout_s=120))
    with pytest.raises(OutcomeUnknown):
        await impatient
    node.start()
    await asyncio.to_thread(node.wait_ready)
    await patient
    assert await stored(node) == [b"first", b"impatient", b"patient"]


@pytest.mark.long
async def test_a_timeout_of_the_whole_frame_is_definite(absent: Absent) -> None:
    tally, node = absent
    with pytest.raises(Unavailable) as caught:
        await tally.publish(TOPIC, b"impatient", timeout_s=0.5)
    assert caught.value.definite
    node.start()
    await asyncio.to_thread(node.wait_ready)
    await tally.publish(TOPIC, b"last")
    assert await stored(node) == [b"first", b"last"]


@pytest.mark.long
async def test_a_half_given_up_while_its_node_was_gone_is_left_to_the_check(tmp_path: Path) -> None:
    with Cluster.create(tmp_path / "node", node_count=1) as cluster:
        cluster.start()
        cluster.create_topic(TOPIC, 1)
        async with AsyncTally(cluster.url, group="givers-up") as tally:
            tally.check(TOPIC)(lambda half: Decision.COMMIT)
            half = await tally.prepare(TOPIC, b"given up")
            identity = half.id
            assert tally._runtime is not None
            engine = tally._runtime.engine
            # An idle program allocates nothing, so its garbage collector does not run.
            gc.disable()
            try:
                cluster.nodes[0].kill()
                for _ in range(2):
                    with contextlib.suppress(TallyError):
                        await half.commit(timeout_s=1)
                assert engine.is_open(identity)
                del half
                await until(lambda: not engine.is_open(identity), "the half to be nobody's", 10)
            finally:
                gc.enable()
