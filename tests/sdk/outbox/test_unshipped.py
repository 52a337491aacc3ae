"""A client without an outbox names the rows of its group that nobody ships."""

from tallymq import Tally
from tallymq._db import left_behind
from tests.support.sdk.outbox import put
from tests.support.waiting import wait_for


def test_a_sender_that_is_back_on_half_messages_names_its_rows_until_they_are_sent(memory_broker, path, monkeypatch):
    monkeypatch.setattr(left_behind, "LOOK_S", 0.05)
    put(path, "others", ("transfers", "theirs", "other key"))
    put(path, "shop", ("transfers", "old", "key"))
    with Tally(memory_broker.url, group="shop", checker=f"sqlite:///{path}") as tally:
        tally.start()
        (problem,) = wait_for("the problem", lambda: tally.health().background_problems)
        assert "`tallymq relay DATABASE_URL --group shop`" in problem
        assert tally.health().is_live

        with Tally(memory_broker.url, group="shop", checker=f"sqlite:///{path}", mode="outbox") as shipper:
            shipper.start()
            wait_for("the end of the problem", lambda: not tally.health().problems)
