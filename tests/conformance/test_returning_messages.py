"""A cluster that has not seen a group pass over a message delivers it again, after later ones were applied."""

import time

import pytest

from tallymq.proto.headers import SKIPPED_BEFORE
from tallymq.txn.consumption.failover import ROUND_TRIP_MS_MIN
from tests.conformance.faults import Link
from tests.conformance.second_copies import apply_only_shipped, expect_refused_copy
from tests.conformance.sites import IN_THE_SOAK, site
from tests.support.restores import restore
from tests.support.sdk.keeping import shop_of
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.needs_postgres


def let_paid_die(cluster, rig):
    rig.start(node=cluster.addresses)
    rig.drain(apply_only_shipped)
    rig.stop()


@pytest.mark.parametrize("library", ["Python", *IN_THE_SOAK])
def test_a_dead_letter_that_was_unfinished_in_the_backup_is_not_applied(library, stack, database, tmp_path):
    cluster, rig = site(stack, tmp_path, "paris", library, database)
    broker = rig.broker
    broker.send("paid", "shipped", key="order")
    broker.admin.create_backup(tmp_path / "backups")
    let_paid_die(cluster, rig)
    restore(cluster, tmp_path / "backups")

    rig.start(node=cluster.addresses)
    rig.drain()

    rig.expect_handled("shipped", dead=("paid",))
    expect_refused_copy(rig, "paid")


@pytest.mark.parametrize("library", ["Python", *IN_THE_SOAK])
def test_a_message_that_was_skipped_after_the_backup_is_not_applied(library, stack, database, tmp_path):
    cluster, rig = site(stack, tmp_path, "paris", library, database)
    broker = rig.broker
    broker.send("paid", key="order")
    broker.admin.create_backup(tmp_path / "backups")
    broker.admin.reset_group(broker.group, broker.incoming, to="latest")
    broker.send("shipped", key="order")
    let_paid_die(cluster, rig)
    restore(cluster, tmp_path / "backups")

    broker.send("delivered", key="order")
    rig.start(node=cluster.addresses)
    rig.drain()

    rig.expect_handled("shipped", "delivered", dead=("paid",))
    expect_refused_copy(rig, "paid", SKIPPED_BEFORE)


@pytest.mark.parametrize("library", ["Python", *IN_THE_SOAK])
@pytest.mark.parametrize("skips", ["before the backup", pytest.param("after the backup", marks=pytest.mark.soak)])
def test_a_resend_brings_the_lost_messages_and_not_the_skipped_ones(library, skips, stack, database, tmp_path):
    cluster, rig = site(stack, tmp_path, "paris", library, database)
    broker = rig.broker
    shop = stack.enter_context(shop_of(cluster.url, broker.incoming))
    if skips == "after the backup":
        broker.admin.create_backup(tmp_path / "backups")
    shop.send({"label": "paid"}, key="order")
    broker.admin.reset_group(broker.group, broker.incoming, to="latest")
    if skips == "before the backup":
        broker.admin.create_backup(tmp_path / "backups")
    shop.send({"label": "shipped"}, key="order")
    let_paid_die(cluster, rig)
    shop.send({"label": "delivered"}, key="order")
    restore(cluster, tmp_path / "backups")

    wait_for("the resend", lambda: broker.lag() >= 3, WAIT_S)
    rig.start(node=cluster.addresses)
    rig.drain()

    rig.expect_handled("shipped", "delivered", dead=("paid",))


@pytest.mark.parametrize(
    ("library", "skips_a_new_one"),
    [
        ("Python", True),
        ("Python", False),
        *(pytest.param(*each.values, True, marks=each.marks) for each in IN_THE_SOAK),
    ],
)
def test_a_skip_after_the_restore_stops_no_lost_message(library, skips_a_new_one, stack, database, tmp_path):
    cluster, rig = site(stack, tmp_path, "paris", library, database)
    broker = rig.broker
    broker.send("old", key="order")
    broker.admin.create_backup(tmp_path / "backups")
    link = Link(stack.enter_context(TcpProxy(cluster.addresses)))
    shop = stack.enter_context(shop_of(f"tally://{link.proxy.address}", broker.incoming, forwarding="always"))
    shop.send({"label": "lost"}, key="order")
    link.refuse()
    restore(cluster, tmp_path / "backups")
    if skips_a_new_one:
        broker.send("new", key="order")
    broker.admin.reset_group(broker.group, broker.incoming, to="latest")

    link.heal()
    wait_for("the resend", broker.lag, WAIT_S)
    rig.start(node=cluster.addresses)
    rig.drain()

    rig.expect_handled("lost")


def skip_paid_and_lose_delivered(cluster, rig, shop):
    shop.send({"label": "paid"}, key="order")
    rig.broker.admin.reset_group(rig.broker.group, rig.broker.incoming, to="latest")
    shop.send({"label": "shipped"}, key="order")
    let_paid_die(cluster, rig)
    shop.send({"label": "delivered"}, key="order")


def raise_the_horizon_twice(cluster, rig):
    broker = rig.broker
    for label in ("first", "second"):
        broker.send("unwanted", key="order")
        broker.admin.reset_group(broker.group, broker.incoming, to="latest")
        broker.send(label, key="order")
        rig.start(node=cluster.addresses)
        rig.drain()
        rig.stop()


@pytest.mark.parametrize("library", ["Python", *IN_THE_SOAK])
@pytest.mark.parametrize("loss", ["restore", "failover"])
def test_a_skip_after_a_loss_does_not_hide_one_from_before(library, loss, stack, database, tmp_path):
    cluster, rig = site(stack, tmp_path, "paris", library, database)
    rig.broker.admin.create_backup(tmp_path / "backups")
    with shop_of(cluster.url, rig.broker.incoming, tmp_path / "shop.db") as shop:
        skip_paid_and_lose_delivered(cluster, rig, shop)
    if loss == "restore":
        restore(cluster, tmp_path / "backups")
    else:
        cluster, rig = site(stack, tmp_path, "tokyo", library, database)
    raise_the_horizon_twice(cluster, rig)

    stack.enter_context(shop_of(cluster.url, rig.broker.incoming, tmp_path / "shop.db")).send(
        {"label": "new"}, key="order"
    )
    rig.start(node=cluster.addresses)
    rig.drain()

    rig.expect_handled("shipped", "first", "second", "delivered", "new", dead=("paid",))
    expect_refused_copy(rig, "paid", SKIPPED_BEFORE)


def test_a_dead_letter_of_the_backup_may_have_been_overtaken_by_a_lost_message(stack, database, tmp_path):
    cluster, rig = site(stack, tmp_path, "paris", "Python", database)
    broker = rig.broker
    broker.send("paid", key="order")
    let_paid_die(cluster, rig)
    broker.admin.create_backup(tmp_path / "backups")
    restore(cluster, tmp_path / "backups")

    (letter,) = broker.admin.list_dead_letters(broker.group, broker.incoming)

    assert letter.overtaken == "unknown"


def test_a_reset_delivers_a_message_of_the_backup_that_has_died_since_the_restore(stack, database, tmp_path):
    cluster, rig = site(stack, tmp_path, "paris", "Python", database)
    broker = rig.broker
    broker.send("paid")
    broker.admin.create_backup(tmp_path / "backups")
    restore(cluster, tmp_path / "backups")
    let_paid_die(cluster, rig)

    broker.admin.reset_group(broker.group, broker.incoming, to="earliest")
    rig.start(node=cluster.addresses)
    rig.drain()

    rig.expect_handled("paid")


@pytest.mark.parametrize("dies_in", ["paris", pytest.param("tokyo", marks=pytest.mark.soak)])
def test_a_dead_letter_of_one_site_is_not_applied_at_the_other(dies_in, stack, database, tmp_path):
    sites = {name: site(stack, tmp_path, name, "Python", database) for name in ("paris", "tokyo")}
    paris, tokyo = sites.values()
    for (source, _), (_, target) in ((paris, tokyo), (tokyo, paris)):
        target.broker.admin.create_mirror("other", servers=source.addresses, topics=[target.broker.incoming])
    sender = paris[1].broker
    sender.send("paid", "shipped", key="order")
    old_s = time.time() + ROUND_TRIP_MS_MIN / 1_000
    wait_for("the copies", lambda: tokyo[1].broker.lag() == 2, WAIT_S)
    let_paid_die(*sites.pop(dies_in))
    if dies_in == "tokyo":
        wait_for("the least time of a failover and a failback", lambda: time.time() > old_s, WAIT_S)

    ((cluster, rig),) = sites.values()
    rig.start(node=cluster.addresses)
    rig.drain()

    rig.expect_handled("shipped", dead=("paid",))
