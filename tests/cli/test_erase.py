"""`tallymq cluster erase` says which topics are erased, and claims no more than every node has reported."""

import pytest

from tallymq.cli.exits import Exit
from tallymq.proto import admin_pb2 as admin


@pytest.mark.parametrize(
    ("messages", "topics", "expected"),
    [(0, [], "except orders."), (1, ["bills"], "except bills, orders."), (1, [], "may belong to any topic")],
)
def test_it_names_the_topics_in_which_deleted_messages_remain(tallymq, server, messages, topics, expected):
    nodes = [
        admin.NodeErasure(node="a", done=True, unerased_messages=3, unerased_topics=["orders"]),
        admin.NodeErasure(node="b", done=True, unerased_messages=messages, unerased_topics=topics),
    ]
    server.will("EraseDeleted", admin.EraseDeletedReply(erasure_id="e", done=True, nodes=nodes))
    ended = tallymq("cluster", "erase", "--yes")
    assert ended.code == Exit.FAILURE
    assert expected in ended.out
    assert "Dead letters" in ended.err


def test_a_resumed_erasure_makes_no_claim_about_later_deletions(tallymq, server):
    server.will("EraseDeleted", admin.EraseDeletedReply(erasure_id="e", done=True))
    assert "only what was deleted before" in tallymq("cluster", "erase", "--resume", "e").err
