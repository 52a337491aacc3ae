"""Fake peers that hold a shard of which the node has no replica, and answer its queries."""

import asyncio

import msgspec

from tallymq.proto import relay_pb2
from tests.support.other_node import OtherNode
from tests.support.service.running import SECONDS

NAMES = ("node-1", "node-2", "node-3", "node-4")
MEMBERS = ",".join(f"{name}=127.0.0.1:7{name[-1]}71/127.0.0.1:7{name[-1]}70" for name in NAMES)
AWAY = 3
"""The shard without a local replica."""


async def answer(other: OtherNode, shard: int, question: str, arguments: object = ()) -> relay_pb2.QueryReply:
    """Return this node's answer to a peer's query."""
    query = relay_pb2.Query(query=7, shard=shard, question=question, arguments=msgspec.json.encode(arguments))
    other.says(relay_pb2.Relay(query=query))
    while True:
        said = await other.hears()
        if said.WhichOneof("what") == "query_reply":
            assert said.query_reply.query == 7
            return said.query_reply


async def asked(other: OtherNode, question: str) -> relay_pb2.Query:
    """Return the next query of this name. Other queries stay unanswered."""
    async with asyncio.timeout(SECONDS):
        while (said := await other.hears()).query.question != question:
            pass
    return said.query


def answers(other: OtherNode, query: relay_pb2.Query, answer: object) -> None:
    reply = relay_pb2.QueryReply(query=query.query, answer=msgspec.json.encode(answer))
    other.says(relay_pb2.Relay(query_reply=reply))
