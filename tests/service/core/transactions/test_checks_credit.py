"""Check credit: waiting checks are sent as soon as credit is freed, whatever freed it."""

import asyncio
from typing import Any

import pytest

from tallymq.proto import frames_pb2
from tallymq.service.core.transactions.producers import OpenCheck, Producers
from tallymq.service.core.transactions.sessions import Session
from tests.support.checks import CHECK, session_of
from tests.support.other_node import OtherNode
from tests.support.service.checks import Producer, prepare
from tests.support.service.running import Running
from tests.support.service.streams import Deaf, turns
from tests.support.waiting import until


async def test_when_the_link_to_a_busy_process_breaks_it_is_asked_through_another_node(instant_eager: Running) -> None:
    node = instant_eager
    await node.create_topic(queue_count=1)
    elsewhere = OtherNode(node)
    elsewhere.opens(session=5, instance=7)
    producer = await Producer(node, instance=7).start()
    halves = [await prepare(node, "a", sequence=sequence) for sequence in range(1, 4)]
    # The producer takes two checks at a time, so the third waits for credit.
    await producer.check()
    await producer.check()
    await producer.leave()
    asked = []
    while len(asked) < len(halves):
        heard = await elsewhere.hears()
        if heard.HasField("question"):
            asked.append(frames_pb2.Check.FromString(heard.question.check).half)
    assert sorted(half.index for half in asked) == [half.index for half in halves]


async def test_a_producer_that_reads_again_after_a_long_pause_can_be_asked_more(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Its open checks have timed out by then, so only its reading frees credit."""
    monkeypatch.setattr("tallymq.service.core.transactions.sessions.ANSWER_WAIT_S", 0.0)
    session = session_of()
    told: list[bool] = []
    session.on_capacity = lambda: told.append(session.has_capacity)
    client: Any = Deaf([])
    writing = asyncio.create_task(session.send_checks(client.write))
    for number in (1, 2):
        session.ask(OpenCheck(0, number, 0, 7, 1, 1), CHECK)
        # The first check is being written when the second arrives.
        await turns()
    assert not session.has_capacity
    told.clear()
    client.listens.set()
    await until(lambda: session.has_capacity)
    assert told == [True]
    writing.cancel()


async def test_sessions_that_go_all_at_once_are_not_searched_for_among_the_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """When a node dies, thousands of sessions end in one loop iteration."""
    compared: list[object] = []
    monkeypatch.setattr(Session, "__eq__", lambda one, other: compared.append(other) or one is other)
    producers, line = Producers(lambda: 0.0), ("bank-a", "")
    sessions = [session_of(number) for number in range(1, 101)]
    for session in sessions:
        producers.add(session)
    asked = [producers.next_ready(line) for _ in range(50) if producers.has_capacity(line)]
    assert [each.instance for each in asked if each] == list(range(1, 51)), "each in its turn"
    for session in sessions:
        producers.remove(session)
    assert (producers.has(line), len(compared)) == (False, 0)


async def test_a_group_whose_last_producer_left_while_being_served_is_forgotten(instant: Running) -> None:
    """Some programs use a new group name on every start."""
    checks = instant.node.parts.data.checks.shards[1]
    await checks._send_checks(("bank-a", ""))
    assert not checks._full
