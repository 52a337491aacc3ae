"""The marker decides a half message whose row may be in the outbox. The application's check is not asked."""

import pytest

from tallymq import Decision, DeliveryPath, HalfMessage, Tally
from tallymq._base.records import HEADERS_MAX, outgoing, with_outbox_header
from tallymq.proto import admin_pb2
from tests.support.nodes import Cluster
from tests.support.sdk.banks import Bank, ask
from tests.support.sdk.outbox import FOR_EVER_S, ROWS, client, spend
from tests.support.sdk.transactions import transactions
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import wait_for

ROLLED_BACK = admin_pb2.TRANSACTION_STATE_ROLLED_BACK


def answering(tally: Tally, topic: str, decision: Decision) -> list[HalfMessage]:
    """Register a check that always returns `decision`, and return the list of what it is asked about."""
    asked: list[HalfMessage] = []

    @tally.check(topic)
    def check(half: HalfMessage) -> Decision:
        asked.append(half)
        return decision

    return asked


@pytest.mark.long
def test_an_unacknowledged_half_message_resent_by_the_outbox_is_visible_once(
    cluster: Cluster, topic: str, bank: Bank, proxy: TcpProxy
) -> None:
    path = bank("lilei")
    with client(proxy, path, fallback_after_s=1.0) as tally:
        asked = answering(tally, topic, Decision.COMMIT)
        tally.start()
        proxy.mute(after=b"unanswered")
        assert spend(tally, path, topic, 1, "unanswered") is DeliveryPath.OUTBOX
        proxy.cut()
        wait_for(
            "the check", lambda: [each.state for each in transactions(cluster, topic)] == [ROLLED_BACK], FOR_EVER_S
        )
        wait_for("the outbox empty", lambda: ask(path, ROWS) == [(0,)], FOR_EVER_S)
        assert (asked, tally.admin.describe_topic(topic).messages) == ([], 1)


def test_a_message_at_the_header_limit_is_shipped_unchanged() -> None:
    full = outgoing("t", b"", headers={f"name-{number}": "" for number in range(HEADERS_MAX)})
    assert with_outbox_header(full) == full
    assert with_outbox_header(outgoing("t", b"")) != outgoing("t", b"")
