"""A saga needs the grants that its guide lists. A participant that may not reply changes nothing."""

import contextlib
import sqlite3

import pytest

from tallymq import Retry, Step, Tally
from tallymq.admin import AccessKey, Grant
from tests.support.sdk.adapters import ADD, raise_if
from tests.support.sdk.banks import ask, balance
from tests.support.sdk.sagas import REPLIES
from tests.support.waiting import wait_for

GRANTS = {
    "shop": [("publish", "topic", "a"), ("publish", "topic", REPLIES), ("consume", "topic", REPLIES)],
    "stock": [("consume", "topic", "a")],
}


@pytest.mark.long
def test_a_participant_needs_the_grant_to_reply(cluster, bank):
    keys = {name: AccessKey.generate() for name in ("root", *GRANTS)}
    paths = {name: bank(name) for name in GRANTS}
    with contextlib.ExitStack() as stack:

        def client(name, **options):
            return stack.enter_context(Tally(cluster.url, credential=keys[name].credential, **options))

        for topic in ("a", REPLIES):
            cluster.create_topic(topic)
        with Tally(cluster.url) as anonymous:
            anonymous.admin.set_auth_mode("enforcing", administrator="root", key=keys["root"])
        admin = client("root").admin
        for name, grants in GRANTS.items():
            admin.create_user(name, keys[name])
            groups = [("decide", "producer_group", name), ("consume", "consumer_group", name)]
            admin.add_grants(name, [Grant(*each) for each in (*grants, *groups)])
        urls = {name: f"sqlite:///{path}" for name, path in paths.items()}
        shop, stock = (client(name, group=name, checker=url, inbox=url) for name, url in urls.items())
        order = shop.saga("order", [Step("a", group="stock")])

        @stock.consumer("a", group="stock")
        def credit(message, db):
            db.execute(ADD + "1")
            raise_if(KeyError() if message.json() == "fails" else None)

        def start(name):
            with contextlib.closing(sqlite3.connect(paths["shop"], timeout=30)) as db, shop.transaction(db) as tx:
                order.start(tx, f'"{name}"', id=name)

        def states():
            return dict(ask(paths["shop"], "SELECT saga_id, state FROM tallymq_saga"))

        shop.start()
        stock.start()
        wait_for("the group", lambda: "stock" in admin.list_groups())
        # The participant's client learns from the service that this attempt is the last.
        admin.update_group("stock", retry=Retry(1, "1s"))
        start("works")
        (letter,) = wait_for("the dead letter", lambda: list(admin.list_dead_letters("stock", "a")))
        assert ("PermissionDenied" in letter.reason, balance(paths["stock"])) == (True, 1_000)
        admin.add_grants("stock", [Grant("publish", "topic", REPLIES)])
        admin.redrive_dead_letters("stock", "a")
        start("fails")
        wait_for("both to end", lambda: states() == {"works": "done", "fails": "failed"})
        assert balance(paths["stock"]) == 1_001
