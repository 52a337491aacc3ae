"""`message trace` finds a saga's commands, replies and timers by the saga's id."""

import sqlite3
import uuid
from contextlib import closing

import pytest

from tallymq import Decline
from tallymq.sagas.protocol import Outcome, Phase, Reply, saga_key, step_id
from tests.support.sdk.sagas import REPLIES, step

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.mark.parametrize("saga_id", ["order-1", uuid.UUID(int=1).hex])
def test_a_trace_finds_the_messages_of_one_saga(world, saga_id):
    world.errors = {"b": Decline()}
    world.declare(step("a"), step("b"))
    world.serve("a", "a.undo", "b")
    for each in (saga_id, "order-17"):
        world.start(id=each, key="customer-1")
    found = [(each.topic, each.state) for each in world.shop.admin.trace_message(saga_id).messages]
    commands = [("a", "visible"), ("a.undo", "visible"), ("b", "visible")]
    assert sorted(found) == commands + [(REPLIES, "delayed")] * 3 + [(REPLIES, "visible")] * 3


def test_a_trace_finds_a_reply_that_waits_in_the_database_of_its_participant(world):
    world.declare(step("a"))
    with closing(sqlite3.connect(world.stock_path)) as db, db:
        for saga_id in ("order-1", "order-17"):
            reply = Reply(step_id(0, saga_key("shop", "order", saga_id), 0), Phase.ACTION, Outcome.DONE)
            columns = "topic, record, producer_group, key_hash, delivery_time_ms, created_ms, message_key"
            sql = f"INSERT INTO tallymq_outbox ({columns}) VALUES (?, ?, 'stock', 0, 0, 0, '')"
            db.execute(sql, [REPLIES, reply.to(REPLIES, {}).record])
            sql = "INSERT INTO tallymq_messages (topic, message_key, body) VALUES (?, ?, '{}')"
            db.execute(sql, [REPLIES, reply.saga_key])
    found = world.shop.admin.trace_message("order-1", sent_from=f"sqlite:///{world.stock_path}")
    assert sorted(row.table for row in found.rows) == ["tallymq_messages", "tallymq_outbox"]
