"""A cluster that lacks an operator's change of a filter delivers nothing until the operator has set it again."""

import pytest

from tests.conformance.libraries import LIBRARIES
from tests.conformance.sites import IN_THE_SOAK, site
from tests.support.restores import restore
from tests.support.sdk.keeping import shop_of
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.needs_postgres
MARKS = "SELECT message_id FROM tallymq_inbox WHERE consumer_group = ''"


def set_filter(rig, tags):
    rig.broker.admin.update_group(rig.broker.group, topic=rig.broker.incoming, tags=tags)


def set_filter_while_running(rig, tags):
    count = len(rig.database.run(MARKS))
    set_filter(rig, tags)
    rig.wait_for("the filter's mark", lambda: len(rig.database.run(MARKS)) > count)


def send_paid_and_cancelled(rig):
    for tag in ("cancelled", "paid"):
        rig.broker.tally.publish(rig.broker.incoming, {"label": tag}, key=tag, tag=tag)


def wait_until_it_waits(rig):
    rig.wait_for("health to name the filter", lambda: "filter" in " ".join(rig.program.health()["problems"]))


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_running_consumer_waits_for_a_filter_that_a_restore_has_lost(library, stack, database, tmp_path):
    cluster, rig = site(stack, tmp_path, "paris", library, database)
    rig.broker.admin.create_backup(tmp_path / "backups")
    rig.start(node=cluster.addresses)
    set_filter_while_running(rig, "paid")
    restore(cluster, tmp_path / "backups")
    send_paid_and_cancelled(rig)

    wait_until_it_waits(rig)
    set_filter(rig, "paid")
    rig.drain()

    rig.expect_handled("paid")
    assert any("tallymq group create billing" in each["text"] for each in rig.program.peek_all(event="log"))


@pytest.mark.parametrize("library", ["Python", *IN_THE_SOAK])
@pytest.mark.parametrize(("old", "lost"), [("*", "paid"), ("cancelled", "paid")])
def test_a_restarted_consumer_waits_too(library, old, lost, stack, database, tmp_path):
    cluster, rig = site(stack, tmp_path, "paris", library, database)
    set_filter(rig, old)
    rig.broker.admin.create_backup(tmp_path / "backups")
    set_filter(rig, lost)
    rig.start(node=cluster.addresses)
    rig.wait_for("the filter's mark", lambda: rig.database.run(MARKS))
    rig.stop()
    restore(cluster, tmp_path / "backups")
    send_paid_and_cancelled(rig)

    # With `fail_fast`, Go's program reports its start only once it is ready, which a waiting consumer is not.
    rig.start(node=cluster.addresses, fail_fast=library != "Go")
    wait_until_it_waits(rig)
    set_filter(rig, lost)
    rig.drain()

    rig.expect_handled("paid")


@pytest.mark.parametrize("library", ["Python", *IN_THE_SOAK])
def test_a_filter_that_is_in_the_backup_needs_no_operator(library, stack, database, tmp_path):
    cluster, rig = site(stack, tmp_path, "paris", library, database)
    rig.start(node=cluster.addresses)
    set_filter_while_running(rig, "paid")
    rig.broker.admin.create_backup(tmp_path / "backups")
    restore(cluster, tmp_path / "backups")

    send_paid_and_cancelled(rig)
    rig.drain()

    rig.expect_handled("paid")


@pytest.mark.parametrize("library", ["Python", *IN_THE_SOAK])
@pytest.mark.parametrize("paid_is", ["in the backup", pytest.param("resent", marks=pytest.mark.soak)])
def test_what_an_earlier_filter_has_excluded_sets_no_key_back(library, paid_is, stack, database, tmp_path):
    cluster, rig = site(stack, tmp_path, "paris", library, database)
    shop = stack.enter_context(shop_of(cluster.url, rig.broker.incoming))
    set_filter(rig, "shipped")
    if paid_is == "resent":
        rig.broker.admin.create_backup(tmp_path / "backups")
    for tag in ("paid", "shipped"):
        shop.send({"label": tag}, key="order", tag=tag)
    if paid_is == "in the backup":
        rig.broker.admin.create_backup(tmp_path / "backups")
    rig.start(node=cluster.addresses)
    rig.drain()
    set_filter_while_running(rig, "*")
    restore(cluster, tmp_path / "backups")

    wait_until_it_waits(rig)
    rig.wait_for("the resend", lambda: rig.broker.lag() == (2 if paid_is == "resent" else 4))
    set_filter(rig, "*")
    rig.drain()

    rig.expect_handled("shipped", dead=("paid",))


def test_nor_does_it_after_the_reset_of_a_failover(stack, database, tmp_path):
    paris, first = site(stack, tmp_path, "paris", "Python", database)
    tokyo, second = site(stack, tmp_path, "tokyo", "Python", database)
    broker = second.broker
    set_filter(first, "shipped")
    broker.admin.create_mirror("other", servers=paris.addresses, topics=[broker.incoming], groups=[broker.group])
    for tag in ("paid", "shipped"):
        first.broker.tally.publish(broker.incoming, {"label": tag}, key="order", tag=tag)
    first.start(node=paris.addresses)
    first.drain()
    set_filter_while_running(first, "*")
    first.stop()
    wait_for(
        "the copies",
        lambda: sum(each.end_offset for each in broker.admin.describe_group(broker.group).queues) == 2,
        WAIT_S,
    )
    wait_for("the position", lambda: not broker.lag(), WAIT_S)
    paris.nodes[0].kill()

    broker.admin.reset_group(broker.group, broker.incoming, to="earliest")
    set_filter(second, "*")
    second.start(node=tokyo.addresses)
    second.drain()

    second.expect_handled("shipped", dead=("paid",))


@pytest.mark.parametrize("is_mirror_deleted", [False, True])
def test_the_second_site_waits_for_a_filter_that_was_not_copied(is_mirror_deleted, stack, database, tmp_path):
    paris, first = site(stack, tmp_path, "paris", "Python", database)
    tokyo, second = site(stack, tmp_path, "tokyo", "Python", database)
    broker = second.broker
    link = first.broker_link
    broker.admin.create_mirror("other", servers=link.proxy.address, topics=[broker.incoming], groups=[broker.group])
    link.refuse()
    first.start(node=paris.addresses)
    set_filter_while_running(first, "paid")
    first.stop()
    if is_mirror_deleted:
        broker.admin.delete_mirror("other")
    send_paid_and_cancelled(second)

    second.start(node=tokyo.addresses)
    wait_until_it_waits(second)
    set_filter(second, "paid")
    second.drain()

    second.expect_handled("paid")
