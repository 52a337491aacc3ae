"""Follows docs/guides/changing.md, with the commands from its page, while a shop takes orders. The books decide."""

import contextlib
import json
import re
import shlex
import shutil
import subprocess
import sys
from datetime import datetime, timedelta
from functools import partial

import psycopg
import pytest

from tallymq import ConfigurationError, Tally
from tests.manual.shop import PRICE, SETTLE_S, NewOrder, Shop, ask
from tests.service.features.backups import runbook
from tests.support.nodes import Cluster
from tests.support.paths import ROOT
from tests.support.waiting import DEADLINE_S, wait_for

pytestmark = pytest.mark.needs_postgres

PAGE = (ROOT / "docs/guides/changing.md").read_text("utf-8")


def commands(heading):
    """Return the words of each command between a heading and the next one."""
    section = re.search(rf"\n#+ {heading}.*?(?=\n#|\Z)", PAGE, re.DOTALL)[0]
    code = "".join(re.findall(r"```sh\n(.*?)```", section, re.DOTALL)).replace("\\\n", "")
    return [shlex.split(line) for line in code.splitlines() if line.strip()]


class Operator:
    """Runs commands. `values` replaces words of the page, besides the variables of the shop's databases."""

    def __init__(self, shop, cli):
        self.shop = shop
        self.cli = cli
        self.values = {}

    def fill(self, words):
        values = {f"${service.upper()}_DB": url for service, url in self.shop.databases.items()} | self.values
        return [values.get(word, word) for word in words]

    def attempt(self, words):
        return self.cli("--server", self.shop.cluster.addresses, *self.fill(words)[1:])

    def run(self, *lines):
        for words in lines:
            if words[0] == "tallymq":
                outcome = self.attempt(words)
                assert outcome.code == 0, (words, outcome)
            else:
                program = self.shop.postgres.program(words[0])
                subprocess.run([program, *self.fill(words)[1:]], check=True, timeout=DEADLINE_S)

    def ask(self, words):
        return self.attempt([*words, "-o", "json"]).data

    def queues(self, group):
        return self.ask(["tallymq", "group", "show", group])["queues"]

    def wait_until_caught_up(self):
        def is_caught_up():
            groups = [each["name"] for each in self.ask(["tallymq", "group", "list"])]
            return not any(queue["lag"] for group in groups for queue in self.queues(group))

        wait_for("the groups to catch up", is_caught_up, pause_s=0.5)

    def check_books(self):
        """Let the shop run on, stop the orders, and compare all books with the orders."""
        shop = self.shop
        shop.wait_for_orders(3)
        shop.stop_orders()
        expected = shop.expected_books()
        with contextlib.suppress(TimeoutError):  # The assertion names the missing rows.
            wait_for("all entries", lambda: not expected - shop.books(), SETTLE_S, pause_s=0.5)
        assert expected - shop.books() == {}
        self.wait_until_caught_up()
        assert shop.books() - expected == {}

    def finish_old_name(self, group):
        relay, status, in_doubt = (
            [group if word == "billing" else word for word in words] for words in commands("Finishing the work")
        )
        assert relay.pop() == "&"
        words = [sys.executable, "-P", "-m", "tallymq.cli", "--server", self.shop.cluster.addresses]
        with subprocess.Popen([*words, *self.fill(relay)[1:]]) as process:
            try:
                wait_for("the outbox", lambda: not any(each["waiting"] for each in self.ask(status)["backlogs"]))
                wait_for("the checks", lambda: self.ask(in_doubt) == [])
                assert process.poll() is None
            finally:
                process.terminate()


@pytest.fixture
def shop(tmp_path, postgres):
    with Cluster.create(tmp_path / "cluster", node_count=1, settings={"shards": 1}) as cluster:
        cluster.start()
        with Shop(cluster, postgres) as running:
            yield running


@pytest.fixture
def operator(shop, bare_cli, tmp_path, monkeypatch, clean_environment):
    monkeypatch.chdir(tmp_path)
    return Operator(shop, bare_cli)


@pytest.mark.soak
def test_orders_with_a_field_that_was_renamed_too_early_are_redriven(shop, operator):
    dead_letters, redrive = commands("Changing a message's schema")
    shop.price_field = "cents"
    wait_for("a dead letter", lambda: operator.ask(dead_letters), pause_s=0.5)
    shop.stock.close()
    shop.start("stock", partial(shop.sell, model=NewOrder), shop.reserve)
    operator.run(redrive)
    operator.check_books()


@pytest.mark.soak
def test_a_repair_corrects_the_sales_and_doubles_no_postage(shop, operator):
    pause, show, tail, reset, resume = commands("Repairing data")
    shop.stock.close()
    faulty = shop.start("stock", partial(shop.sell, error=1), shop.reserve)
    shop.wait_for_rows("sale")
    faulty.close()
    shop.start("stock", shop.sell, shop.reserve)
    shop.wait_for_rows("sale")

    operator.run(pause)
    orders = partial(filter, lambda queue: queue["topic"] == "orders")
    wait_for("no leases", lambda: not any(queue["leased"] for queue in orders(operator.ask(show)["queues"])))
    operator.values["2031-05-06 09:00"] = "1h"
    messages = map(json.loads, operator.attempt(tail).out.splitlines())
    visible = {int(each["key"]): datetime.fromisoformat(each["visible_time"]) for each in messages}
    wrong = [visible[order_id] for order_id, entry in shop.rows("sale") if entry != f"sold for {PRICE}"]
    start = min(wrong)
    end = max(wrong) + timedelta(milliseconds=1)
    in_range = [order_id for order_id, time in visible.items() if start <= time < end]
    ask(shop.url_of("sale"), "DELETE FROM sale WHERE id = ANY(%s)", in_range)
    operator.values = {"2031-05-06 09:00": start.isoformat(), "2031-05-06 11:30": end.isoformat()}
    operator.run(reset, resume)
    operator.check_books()


@pytest.mark.soak
def test_a_renamed_service_keeps_its_groups_beside_the_old_release(shop, operator):
    database = shop.databases["billing"]
    with pytest.raises(ConfigurationError, match="billing"):
        shop.start("invoicing", shop.bill, database=database)
    shop.start("invoicing", partial(shop.bill, group="billing"), database=database, group="billing")
    shop.wait_for_rows("ledger")
    shop.billing.close()
    operator.check_books()


@pytest.mark.soak
def test_the_relay_sends_the_outbox_rows_of_the_old_name(shop, operator):
    shop.billing.close()
    database = shop.databases["billing"]
    (node,) = shop.cluster.nodes
    with shop.till:
        node.stop()
        old = Tally(shop.cluster.url, service="billing", database=database, mode="outbox")
        with contextlib.closing(old), psycopg.connect(database) as db, old.transaction(db) as tx:
            tx.publish("postage", {"id": 0})
        shop.cluster.start()
    operator.finish_old_name("billing")
    shop.start("invoicing", partial(shop.bill, group="billing"), database=database)
    wait_for("the old name's message", lambda: (0, "postage") in shop.rows("ledger"))
    ask(database, "DELETE FROM ledger WHERE ctid = (SELECT min(ctid) FROM ledger WHERE id = 0)")
    operator.check_books()


@pytest.mark.long
def test_a_split_books_each_order_once(shop, operator):
    shop.stock.close()
    shop.start("stock", shop.reserve)
    shop.wait_for_orders(2)
    shop.databases["reports"] = shop.new_database("reports")
    operator.run(*commands("Splitting a service"))
    shop.homes["sale"] = "reports"
    shop.start("reports", shop.sell)
    operator.check_books()


@pytest.mark.soak
@pytest.mark.parametrize(("service", "table"), [("billing", "ledger"), ("checkout", "placed")])
def test_a_merger_keeps_the_inbox_and_the_running_sagas(shop, operator, service, table):
    # Without `stock`, sagas wait between their charge and their refund.
    shop.stock.close()
    shop.wait_for_rows("ledger")
    with shop.till if service == "checkout" else contextlib.nullcontext():
        getattr(shop, service).close()
        operator.values = {"$BILLING_DB": shop.databases[service], "ledger": table}
        operator.finish_old_name(service)
        operator.run(*commands("Merging two services"))
        shop.homes[table] = "stock"
        if service == "checkout":
            shop.checkout = shop.start("stock", shop.check_out, group="checkout")
            shop.start("stock", shop.sell, shop.reserve)
        else:
            shop.start("stock", shop.sell, shop.reserve, partial(shop.bill, group="billing"))
    # Only the copied rows keep a replay from doubling the books.
    operator.run(["tallymq", "group", "reset", "billing", "postage", "--to", "earliest", "--yes"])
    operator.check_books()


@pytest.mark.soak
def test_a_moved_database_books_each_order_once(shop, operator):
    in_doubt, *copy = commands("Moving a database")
    shop.stock.close()
    operator.values["$NEW_DB"] = shop.new_database("moved")
    assert operator.ask(in_doubt) == []
    operator.run(*copy)
    shop.databases["stock"] = operator.values["$NEW_DB"]
    shop.start("stock", shop.sell, shop.reserve)
    operator.check_books()


def copy_for_staging(shop, operator):
    staging = shop.new_database("staging")
    operator.run(["pg_dump", "$STOCK_DB", "--file", "copy.sql"], ["psql", staging, "--file", "copy.sql"])
    return staging


@pytest.mark.soak
def test_staging_waits_beside_production_and_health_names_it(shop, operator):
    health, _ = commands("Staging")
    staging = copy_for_staging(shop, operator)
    shop.start("stock", shop.sell, shop.reserve, database=staging)
    wait_for("the finding", lambda: staging.rpartition("/")[2] in operator.attempt(health).out, pause_s=1)
    operator.check_books()


@pytest.mark.soak
def test_the_orders_that_staging_has_taken_are_repaired(shop, operator):
    _, repair = commands("Staging")
    shop.stock.close()
    staging = copy_for_staging(shop, operator)
    intruder = shop.start("stock", shop.sell, shop.reserve, database=staging)
    before = len(shop.rows("sale"))
    wait_for("staging's sales", lambda: len(ask(staging, "SELECT id FROM sale")) > before + 5, pause_s=0.2)
    shop.start("stock", shop.sell, shop.reserve)
    intruder.close()
    operator.run(repair)
    operator.check_books()


def send_lost_again(shop, operator, reconcile, topic, table, entry):
    """Send the keys that the receiver's `table` lacks, as step 3 says. Returns how many keys were listed."""
    operator.wait_until_caught_up()
    applied = {order_id for order_id, each in shop.rows(table) if each == entry}
    differences = operator.ask(reconcile)["differences"]
    for difference in differences:
        order_id = int(difference["key"])
        assert difference["kind"] in ("unsent", "uncertain")
        if difference["kind"] == "unsent" or order_id not in applied:
            shop.checkout.publish(topic, {"id": order_id, "price": PRICE}, key=str(order_id))
    return len(differences)


@pytest.mark.soak
def test_after_a_restore_sagas_end_and_lost_orders_are_sent_once(shop, operator, tmp_path):
    earlier_epoch, reconcile, stuck = commands("Restoring a backup")
    operator.run(["tallymq", "backup", "create", str(tmp_path / "backups")])
    # The restore loses messages that were applied, and others that were not, on each of the two topics.
    shop.wait_for_rows("sale")
    shop.billing.close()
    shop.wait_for_rows("sale")
    shop.stock.close()
    shop.wait_for_orders()
    (node,) = shop.cluster.nodes
    with shop.till:
        node.kill()
        shutil.rmtree(node.data)
        runbook.restore(shop.cluster, tmp_path / "backups")
        shop.cluster.start()
    shop.start("stock", shop.sell, shop.reserve)
    shop.start("billing", shop.bill)
    shop.wait_for_rows("sale")

    # No transaction of this shop rolls back.
    for transaction in operator.ask(earlier_epoch):
        operator.run(["tallymq", "transaction", "commit", transaction["transaction_id"], "--reason", "exists", "--yes"])
    assert send_lost_again(shop, operator, reconcile, "orders", "sale", f"sold for {PRICE}") > 0
    second_hop = {"stock": "billing", "orders": "postage", "$STOCK_DB": "$BILLING_DB", "$CHECKOUT_DB": "$STOCK_DB"}
    reconcile = [second_hop.get(word, word).replace("FROM placed", "FROM sale") for word in reconcile]
    assert send_lost_again(shop, operator, reconcile, "postage", "ledger", "postage") > 0
    operator.check_books()
    assert operator.ask(stuck) == []
