"""Real processes whose wall clocks are wrong. Their monotonic clocks are right."""

import json
import os
import re
import shutil
import subprocess
import sys
import time
import urllib.request
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

import pytest

from tallymq import Refused, Tally
from tallymq.admin import AccessKey
from tallymq.proto import admin_pb2, admin_pb2_grpc
from tests.support.clocks import clock_following, set_clock
from tests.support.nodes import CALL_S, Cluster, as_toml
from tests.support.operating import Operated
from tests.support.retention import SETTINGS, wait_for_retention
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_faketime]

DAY_S = 86_400


def set_clocks(nodes, ahead_s):
    for node in nodes:
        set_clock(node.folder / "clock", ahead_s)


@contextmanager
def started(folder, count, ahead_s=0):
    """Yield a cluster whose first node has the CA key, and a client. The topic `t` has a message with a request id."""
    with Cluster.create(folder, count, SETTINGS) as cluster:
        for node in cluster.nodes:
            node.environment = clock_following(node.folder / "clock")
        if count > 1:
            file = cluster.nodes[0].folder / "node.toml"
            file.write_text(f"peer_ca_key = {as_toml(str(folder / 'certs' / 'ca-key.pem'))}\n{file.read_text()}")
        set_clocks(cluster.nodes, ahead_s)
        cluster.start()
        with Tally(cluster.url) as tally:
            tally.admin.create_topic("t")
            tally.publish("t", "first", request_id="first")
            yield cluster, tally


def restart(nodes, ahead_s):
    for node in nodes:
        node.stop()
    set_clocks(nodes, ahead_s)
    for node in nodes:
        node.start()


def wait_time(cluster, ahead_s):
    """Wait until every shard has a leader, whose time is so far ahead of the true time."""

    def is_there():
        times_ms = []
        for node in cluster.nodes:
            with node.channel() as channel:
                shards = (
                    admin_pb2_grpc.AdminStub(channel).ListShards(admin_pb2.ListShardsRequest(), timeout=CALL_S).shards
                )
            times_ms += [each.time_ms for each in shards if each.leads]
        return len(times_ms) == len(shards) and all(abs(each / 1_000 - time.time() - ahead_s) < 30 for each in times_ms)

    cluster.wait_leaders()
    wait_for(f"a time that is {ahead_s} s ahead", is_there)


def post(node, body):
    url = f"http://{node.host}:{node.metrics_port}/v1/topics/t/messages"
    with urllib.request.urlopen(url, body.encode(), CALL_S) as reply:
        return json.load(reply)


def received(tally, count):
    """Return the bodies of `count` messages, and of any others that are there by then."""
    found = []

    def look():
        found.extend(each.text() for each in tally.receive("t", group="g", idle_timeout_s=0.3) if not each.ack())
        return len(found) >= count

    wait_for(f"{count} messages", look)
    return sorted(found)


def clock_actions(tally):
    findings = tally.admin.cluster_health().findings
    return [each.action for each in findings if (each.check, each.severity) == ("clocks", "problem")]


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.soak)])
def test_clocks_that_boot_ahead_delete_nothing_and_are_corrected(tmp_path, count):
    with started(tmp_path, count) as (cluster, tally):
        restart(cluster.nodes, 8 * DAY_S)
        wait_time(cluster, 8 * DAY_S)
        post(cluster.nodes[0], "meanwhile")
        set_clocks(cluster.nodes, 0)
        wait_time(cluster, 0)
        assert tally.publish("t", "first", request_id="first").duplicate
        tally.publish("t", "delayed", delay=timedelta(minutes=30))
        for node in cluster.nodes:
            post(node, "after")
        assert received(tally, count + 2) == [*["after"] * count, "first", "meanwhile"]
        assert clock_actions(tally) == []


def new_epoch(cluster, tally, way, ahead_s):
    """Restore a fresh backup of the only node, or recover it, with its clock so far ahead. Return the epoch."""
    (node,) = cluster.nodes
    words = ["recover", "--accept-data-loss"]
    if way == "restore":
        words = ["restore", node.folder / "backups"]
        tally.admin.create_backup(node.folder / "backups")
    node.stop()
    if way == "restore":
        shutil.rmtree(node.data)
    set_clocks([node], ahead_s)
    command = [sys.executable, "-P", "-m", "tallymq.service", *words, "--config", node.folder / "node.toml"]
    printed = subprocess.check_output(command, env=os.environ | node.environment, text=True)
    node.start()
    wait_time(cluster, ahead_s)
    return int(re.search(r"epoch (\d+)", printed)[1])


@pytest.mark.soak
@pytest.mark.parametrize("way", ["restore", "recover"])
def test_a_new_epoch_after_two_weeks_deletes_nothing_and_revives_no_key(tmp_path, way):
    key = AccessKey.generate()
    with started(tmp_path, 1) as (cluster, tally):
        (first,) = tally.receive("t", group="g", limit=1)
        first.reject("broken")
        tally.publish("t", "delayed", delay=timedelta(days=1))
        tally.admin.create_user("app", key, expires_after="1d")
        new_epoch(cluster, tally, way, 15 * DAY_S)
        wait_for_retention(tally)
        assert received(tally, 1) == ["delayed"]
        assert tally.admin.describe_topic("t").messages == 2
        assert len(list(tally.admin.list_dead_letters("g", "t"))) == 1
        assert tally.publish("t", "first", request_id="first").duplicate
        assert clock_actions(tally) == []
        with Tally(cluster.url, credential=key.credential) as expired, pytest.raises(Refused, match="expired"):
            expired.admin.describe_topic("t")


@pytest.mark.soak
@pytest.mark.parametrize("way", ["restore", "recover"])
def test_a_new_epoch_follows_a_corrected_clock_and_the_next_one_is_still_higher(tmp_path, way):
    with started(tmp_path, 1) as (cluster, tally):
        wrong_epoch = new_epoch(cluster, tally, way, 15 * DAY_S)
        set_clocks(cluster.nodes, 0)
        wait_time(cluster, 0)
        tally.publish("t", "second")
        assert new_epoch(cluster, tally, way, 0) > wrong_epoch
        assert received(tally, 2) == ["first", "second"]
        assert clock_actions(tally) == []


@pytest.mark.soak
@pytest.mark.parametrize("count", [1, 3])
def test_after_a_suspend_the_shards_go_by_the_clocks(tmp_path, count):
    with started(tmp_path, count) as (cluster, tally):
        set_clocks(cluster.nodes, 9 * DAY_S)
        wait_time(cluster, 9 * DAY_S)
        tally.publish("t", "soon", deliver_at=datetime.now(UTC) + timedelta(days=9, seconds=1))
        assert tally.publish("t", "first", request_id="first").duplicate
        assert received(tally, 2) == ["first", "soon"]
        assert clock_actions(tally) == []


@pytest.mark.soak
def test_a_cluster_that_was_off_for_a_week_goes_by_its_clocks(tmp_path):
    with started(tmp_path, 3) as (cluster, tally):
        restart(cluster.nodes, 7 * DAY_S)
        wait_time(cluster, 7 * DAY_S)
        then = datetime.now(UTC) + timedelta(days=7)
        tally.publish("t", "soon", deliver_at=then + timedelta(seconds=1))
        tally.publish("t", "later", deliver_at=then + timedelta(hours=1))
        for node in cluster.nodes:
            post(node, "after")
        assert received(tally, 5) == ["after", "after", "after", "first", "soon"]
        assert clock_actions(tally) == []


@pytest.mark.soak
def test_health_names_the_command_that_corrects_a_shard(tmp_path):
    """The clocks were a day ahead since the cluster was created, so no shard knows of a jump."""
    with started(tmp_path, 1, DAY_S) as (cluster, tally):
        set_clocks(cluster.nodes, -DAY_S)
        wait_for("the finding", lambda: clock_actions(tally))
        with pytest.raises(Refused, match="behind the caller's clock"):
            tally.admin.sync_shard_time(0)
        set_clocks(cluster.nodes, 0)
        wait_for(
            "the correction", lambda: all(each.subject != "tests" for each in tally.admin.cluster_health().findings)
        )
        (action,) = clock_actions(tally)
        assert "`tallymq shard sync-time 0 1 2 3`" in action
        assert cluster.nodes[0].gauge('tallymq_shard_time_ahead_seconds{shard="0"}') > DAY_S - 60
        command = ["shard", "sync-time", "0", "1", "2", "3", "--yes", "-o", "json"]
        steps = json.loads(Operated(tmp_path, cluster).tallymq(*command).stdout)
        assert [round(each["step_ms"] / 1_000 / DAY_S) for each in steps] == [-1] * 4
        assert clock_actions(tally) == []
        restart(cluster.nodes, 0)
        wait_time(cluster, 0)
        post(cluster.nodes[0], "after")
        assert received(tally, 2) == ["after", "first"]


@pytest.mark.soak
def test_one_wrong_clock_harms_nothing(tmp_path):
    with started(tmp_path, 3) as (cluster, _):
        node, file = cluster.nodes[0], tmp_path / "certs" / "node-1.pem"
        before = file.read_bytes()
        restart([node], -600)
        node.wait_ready()
        post(node, "slow")
        for days in (300, 1_000):
            node.log.write_text("")
            restart([node], days * DAY_S)
            wait_for("the refusal", lambda: "a certificate was not renewed" in node.log.read_text())
            set_clocks([node], 0)
            node.wait_ready()
            post(node, "back")
        assert file.read_bytes() == before


@pytest.mark.soak
def test_backups_under_a_wrong_clock_keep_their_order_and_age_no_others(tmp_path):
    url = tmp_path / "backups"
    with started(tmp_path, 1) as (cluster, tally):
        (node,) = cluster.nodes

        def backup(*words):
            """Run the command on the node's clock."""
            command = [sys.executable, "-m", "tallymq.cli", "--server", node.client_address, "-o", "json", "backup"]
            return json.loads(subprocess.check_output([*command, *words, url], env=os.environ | node.environment))

        ids = [tally.admin.create_backup(url).backup.id]
        set_clocks([node], 40 * DAY_S)
        wait_time(cluster, 40 * DAY_S)
        ids.append(backup("create")["id"])
        assert backup("prune", "--keep-within", "30d", "--yes")["deleted"] == []
        set_clocks([node], 0)
        wait_time(cluster, 0)
        set_clocks([node], -40 * DAY_S)
        ids.append(backup("create")["id"])
        set_clocks([node], 0)
        latest = tally.admin.create_backup(url).backup
        assert latest.time <= datetime.now(UTC)
        assert tally.admin.prune_backups(url, keep_within="30d").deleted == ()
        assert tally.admin.verify_backup(url) == latest
        assert tally.admin.prune_backups(url, keep=1).deleted == tuple(ids)
