"""What a handler publishes when it runs again is recognized by the next inbox, and nothing else is."""

import secrets
from contextlib import closing

import pytest

from tallymq import Tally
from tallymq._base.records import HEADERS_MAX, outgoing
from tallymq._inbox.causes import Cause
from tallymq.proto.headers import derived_id
from tallymq.proto.messaging_pb2 import Record
from tests.support.sdk import adapters
from tests.support.sdk.adapter_clients import Running
from tests.support.sdk.adapters import ADD, bank_of, entered
from tests.support.sdk.banks import balance
from tests.support.sdk.driver_params import SQLITE_ADAPTERS
from tests.support.waiting import WAIT_S, until

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.mark.parametrize(("mode", "group_commit"), [("half", 0), ("outbox", 3)])
@pytest.mark.parametrize("name", SQLITE_ADAPTERS)
@pytest.mark.sample(2, rest="long")
async def test_neither_a_repair_nor_a_reapplied_message_pays_twice(
    request, tmp_path, memory_broker, path, caplog, name, mode, group_commit
):
    kit = await adapters.make(name, bank_of(request, tmp_path, name))
    tally = kit.client(memory_broker.url, group="b", checker=kit.where, inbox=kit.sessions or kit.where, mode=mode)

    async def charge(_message, db):
        for body in ("the same", secrets.token_hex()):
            tally.publish(db, "payouts", body)
        async with entered(tally.transaction(db)) as tx:
            tx.publish("payouts", "the same")

    async def paid(published):
        await until(lambda: len(memory_broker.messages("payouts")) == published)
        await memory_broker.until_idle(WAIT_S)
        return balance(path) - 1_000

    tally.consumer("orders", group="b", concurrency=1, group_commit=group_commit)(kit.as_handler(charge))
    with Tally(memory_broker.url, inbox=f"sqlite:///{path}") as payer:
        payer.consumer("payouts", group="c", concurrency=1)(lambda _message, db: db.execute(f"{ADD}1"))
        payer.start()
        first, *_ = [payer.publish("orders", "the same").id for _ in range(3)]
        async with Running(tally, kit):
            assert await paid(9) == 9
            with closing(kit.bank.connect()) as connection, connection:
                connection.execute("DELETE FROM tallymq_inbox WHERE message_id <> ?", [first])
            assert payer.admin.reconcile("b", "orders", inbox=kit.bank.url(), repair=True).repaired == 2
            assert await paid(15) == 9
            assert caplog.text.count("key or body differs") == 2
            assert payer.admin.reconcile("c", "payouts", inbox=f"sqlite:///{path}").lost == 0
            payer.admin.reset_group("b", "orders", to="earliest", reapply=True)
            assert await paid(24) == 9
    await kit.close()


def test_an_id_depends_on_the_cause_the_topic_and_the_tag_but_not_on_other_kinds_of_message():
    def last_id(names, *kinds):
        cause = Cause(*names)
        *_, last = [cause.identified(outgoing(topic, "", tag=tag)) for topic, tag in kinds]
        return derived_id(last.topic, Record.FromString(last.record))

    assert last_id("gm", "ta") == last_id("gm", "tb", "ua", "ta")
    others = [("gm", "ta"), ("hm", "ta"), ("gn", "ta"), ("gm", "ua"), ("gm", "tb"), ("gm", "ta", "ta")]
    assert len({last_id(*each) for each in others}) == len(others)


def test_a_header_that_is_copied_to_an_equal_message_does_not_make_it_a_repeat():
    record = Record.FromString(Cause("g", "m").identified(outgoing("t", "")).record)
    assert derived_id("t", record)
    record.born_time_ms += 1
    assert not derived_id("t", record)


def test_a_message_without_space_for_the_header_is_sent_as_it_is():
    full = outgoing("t", b"", headers={str(number): "" for number in range(HEADERS_MAX - 1)})
    assert Cause("g", "m").identified(full) is full
