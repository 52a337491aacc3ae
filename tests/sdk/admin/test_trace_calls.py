"""A trace over many queues takes few calls, and finds what a call for each queue would."""

import asyncio

import pytest

from tallymq import Tally, exceptions
from tallymq._shared.message_search import read_ahead
from tallymq._shared.message_search.search import Query, Search
from tallymq.proto import admin_pb2 as pb

pytestmark = pytest.mark.long


def test_one_call_searches_many_queues(cluster, unique_name, monkeypatch):
    def search():
        asked = []

        async def call(request, reply_type):
            asked.append(type(request))
            return await asyncio.to_thread(tally.admin.call, request, reply_type)

        asyncio.run((found := Search(call, exceptions.TallyError, Query(unique_name))).run())
        return found, asked.count(pb.TraceQueueRequest)

    # With names of this length, the size of a request limits its queues.
    topics = [f"{unique_name}-{number}-{'x' * 200}" for number in range(3)]
    with Tally(cluster.url) as tally:
        for topic in topics:
            tally.admin.create_topic(topic, queues=40)
        ids = {tally.publish(topic, b"1", key=unique_name).id for topic in topics}
        found, calls = search()
        monkeypatch.setattr(read_ahead, "QUEUES_MIN", 0)
        singly, single_calls = search()
    assert {each.message_id.hex() for each in found.messages} == ids
    assert (found.is_complete, found.topics, found.scanned) == (True, singly.topics, singly.scanned)
    assert calls * 5 < single_calls
