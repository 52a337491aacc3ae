"""A handler's exception may quote the body, so its text needs the grant to read the topic."""

import pytest

from tallymq.proto.broker_logic.dead_letters import Selection
from tallymq.service.core.errors import Refused
from tallymq.service.core.simple.model import Message
from tests.support.service.access import ANONYMOUS

CARD = "4111-1111-1111-1111"


@pytest.fixture
async def transaction_id(open_node):
    """The ID of a committed transaction whose message is a dead letter of `billing`. Grants are enforced."""
    simple = open_node.core.simple
    prepared = await simple.prepare(ANONYMOUS, "shop", [Message("orders", CARD.encode())])
    await simple.commit(ANONYMOUS, prepared.transaction_id)
    (received,) = await simple.receive(ANONYMOUS, "orders", "billing", wait_ms=60_000)
    await simple.nack(ANONYMOUS, [received.receipt], dead_letter=True, reason=f"invalid literal {CARD}")
    await open_node.enable()
    return bytes.fromhex(prepared.id)


async def test_a_transactions_timeline_has_the_reason_only_for_a_reader(open_node, transaction_id):
    viewer = await open_node.user("viewer", "describe cluster")
    reader = await open_node.user("reader", "describe cluster", "consume topic orders")
    get_transaction = open_node.admin.transactions.get_transaction
    assert CARD in repr(await get_transaction(reader, transaction_id))
    assert CARD not in repr(await get_transaction(viewer, transaction_id))


@pytest.mark.usefixtures("transaction_id")
async def test_a_list_of_dead_letters_has_the_reason_only_for_a_reader(open_node):
    viewer = await open_node.user("viewer", "describe cluster")
    reader = await open_node.user("reader", "describe cluster", "consume topic orders")
    for principal, reason in ((reader, f"invalid literal {CARD}"), (viewer, "")):
        (letter,), _ = await open_node.admin.groups.list_dead_letters(principal, "billing", "orders")
        assert letter.reason == reason


@pytest.mark.usefixtures("transaction_id")
async def test_only_a_reader_selects_dead_letters_by_their_reason(open_node):
    grants = ("administer consumer_group billing", "describe topic orders")
    operator = await open_node.user("operator", *grants)
    reader = await open_node.user("reader", *grants, "consume topic orders")
    guess = Selection("billing", "orders", reason="4111")
    remove = open_node.admin.dead_letters.remove
    await remove(reader, guess, redrive=False, dry_run=True)
    await remove(operator, Selection("billing", "orders"), redrive=False, dry_run=True)
    with pytest.raises(Refused, match="lacks consume on topic orders"):
        await remove(operator, guess, redrive=False, dry_run=True)
    with pytest.raises(Refused, match="lacks consume on topic orders"):
        await open_node.admin.dead_letters.redrive_unless_overtaken(operator, guess, dry_run=True)
