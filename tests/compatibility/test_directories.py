"""The current code opens the data directories that a release wrote, finds everything, and continues."""

import re
import tarfile
from datetime import timedelta

import pytest

from tallymq import Decision, Tally
from tests.compatibility import archives, time_steps
from tests.compatibility.cli import Cli
from tests.compatibility.comparison import recorded_part
from tests.compatibility.directories import PHASES, lasting_state, momentary_state, transaction_state
from tests.compatibility.releases import PROGRAM_S, VERSION_0_3, VERSION_0_4, cases, is_since
from tests.compatibility.wire import Wire, leased_range
from tests.support.clocks import clock_at
from tests.support.releases import FIRST_RELEASE, LATEST_RELEASE
from tests.support.waiting import wait_for

pytestmark = pytest.mark.sample(1, rest="long")

# (body, attempt) of everything that each topic's group has still to receive.
REMAINING = {
    "plain": [
        (body, 1)
        for body in (
            "published", "delayed", "committed", "committed 0", "committed 1", "to commit", "to commit 0", "to commit 1"
        )
    ],
    "work": [("leased", 2), ("retried", 2), ("unread", 1)],
    "ordered": [("leased", 2), ("behind the lease", 1), ("to commit", 1), ("behind the transaction", 1)],
}  # fmt: skip


def check_lasting_state(wire, recorded):
    found = lasting_state(wire)
    # Up to 0.10.0, the list also had the participants in doubt.
    for name in [name for name in recorded.keys() - found.keys() if name.startswith("transaction ")]:
        shown = wire.call("GetTransaction", transaction_id=bytes.fromhex(name.removeprefix("transaction ")))
        assert shown.events[0].text.startswith("part of transaction ")
        found[name] = transaction_state(shown.transaction)
    assert recorded_part(found, recorded) == recorded
    assert [name for name in found.keys() - recorded.keys() if not name.startswith("message ")] == []


def retry_errors(cluster, phase):
    trace = Cli(cluster.addresses).run(f"message trace k --topic {phase}-work --group {phase}")
    return [group["error"] for each in trace["messages"] for group in each["groups"] if group["state"] == "retrying"]


def decide(half):
    return Decision.COMMIT if half.text().startswith("to commit") else Decision.ROLLBACK


def consume(wire, group, topic):
    """Acknowledge messages until the group is at the end of the topic, and return them as (body, attempt)."""
    received = []

    def is_at_end():
        for delivery in wire.fetch(group, topic):
            received.extend((record.body.decode(), delivery.attempt) for record in delivery.records.records)
            wire.settle("Acknowledge", group, leased_range(delivery))
        queues = wire.call("GetTopic", name=topic).topic.queues
        watermarks = [
            each.floor_offset for each in wire.call("GetGroup", name=group).group.queues if each.topic == topic
        ]
        pending = sum(each.in_doubt + each.delayed + each.held for each in queues)
        return not pending and sum(watermarks) == sum(each.next_offset for each in queues)

    wait_for(f"the end of {topic}", is_at_end)
    return received


@pytest.mark.parametrize("archive", cases("*.data.tar.xz", in_ci=f"{FIRST_RELEASE}-three-nodes"))
@pytest.mark.parametrize("is_erased", [False, pytest.param(True, marks=pytest.mark.soak)])
@pytest.mark.long
def test_years_later_everything_is_there_and_pending_work_completes(archive, is_erased, tmp_path):
    cluster, notes = archives.unpack(archive, tmp_path)
    with cluster:
        archives.start(cluster)
        assert all(node.gauge("tallymq_log_start_read_bytes") > 0 for node in cluster.nodes)
        with Wire(cluster) as wire:
            check_lasting_state(wire, notes["lasting"])
            if is_erased:
                # This replaces every entry with a sparse copy.
                Cli(cluster.addresses).repeat("cluster erase --yes", until=lambda _, printed: printed.get("done"))
            for phase in PHASES:
                with Tally(cluster.url, group=phase) as tally:
                    for kind in REMAINING:
                        tally.check(f"{phase}-{kind}")(decide)
                    tally.start()
                    tally.publish(f"{phase}-ordered", "new", key="k")
                    received = {kind: consume(wire, phase, f"{phase}-{kind}") for kind in REMAINING}
                assert sorted(received["plain"]) == sorted(REMAINING["plain"])
                assert sorted(received["work"]) == REMAINING["work"]
                assert received["ordered"] == [*REMAINING["ordered"], ("new", 1)]
            continued = lasting_state(wire) | momentary_state(wire)

        # The directories now mix what both versions wrote.
        for node in cluster.nodes:
            node.kill()
        cluster.start()
        with Wire(cluster) as wire:
            assert lasting_state(wire) | momentary_state(wire) == continued


@pytest.mark.long
@pytest.mark.needs_faketime
@pytest.mark.parametrize("archive", cases("one-node.data.tar.xz", in_ci=LATEST_RELEASE))
def test_an_hour_later_leases_retries_and_delays_still_hold(archive, tmp_path):
    cluster, notes = archives.unpack(archive, tmp_path)
    cluster.nodes[0].environment = clock_at(archives.RECORDED_AT + timedelta(hours=1))
    with cluster:
        archives.start(cluster)
        with Wire(cluster) as wire:
            check_lasting_state(wire, notes["lasting"])
            assert recorded_part(momentary_state(wire), notes["momentary"]) == notes["momentary"]
            for phase in PHASES:
                # Before 0.3.0, a retry's error was in the log but not in the state.
                has_error = phase == "replayed" or is_since(archive, VERSION_0_3)
                assert retry_errors(cluster, phase) == ["later" if has_error else None]
                (delivery,) = wait_for("a delivery", lambda phase=phase: wire.fetch(phase, f"{phase}-work"))
                assert [record.body for record in delivery.records.records] == [b"unread"]
                assert wire.fetch(phase, f"{phase}-ordered") == []
                wire.settle("Acknowledge", phase, notes["leases"][phase])


@pytest.mark.long
@pytest.mark.needs_faketime
@pytest.mark.parametrize("archive", cases("*.time-steps.tar.xz", in_ci=f"{LATEST_RELEASE}-flushed"))
def test_a_recorded_jump_expires_nothing_and_can_be_undone(archive, tmp_path):
    cluster, _ = archives.unpack(archive, tmp_path)
    later = timedelta(hours=1)
    cluster.nodes[0].environment = clock_at(archives.RECORDED_AT + later)
    with cluster:
        archives.start(cluster)
        with Wire(cluster) as wire:
            time_steps.wait_for_time(wire, later)
            wire.publish(time_steps.TOPIC, 0, "new")
        messages = Cli(cluster.addresses).run(f"message tail {time_steps.TOPIC}")
        assert {each["offset"]: each["body"] for each in messages} == dict(enumerate([*time_steps.CLOCKS_AHEAD, "new"]))


@pytest.mark.long
@pytest.mark.parametrize("archive", cases("one-node.data.tar.xz", in_ci=LATEST_RELEASE, since=VERSION_0_4))
def test_a_recorded_high_mark_reveals_that_the_end_of_the_log_is_lost(archive, tmp_path):
    cluster, _ = archives.unpack(archive, tmp_path)
    (node,) = cluster.nodes
    segment = max((node.data / "log").glob("*.segment"))
    content = segment.read_bytes()
    segment.write_bytes(content[: len(content.rstrip(b"\0")) // 2].ljust(len(content), b"\0"))
    with cluster:
        node.start()
        assert node.process.wait(PROGRAM_S) != 0
    assert "had been synced up to byte" in node.log.read_text()


@pytest.mark.parametrize("archive", cases("*.tar.xz", in_ci=LATEST_RELEASE))
def test_recordings_are_small_and_hold_no_keys_or_paths(archive):
    assert archive.stat().st_size < 100_000
    with tarfile.open(archive) as tar:
        for member in filter(tarfile.TarInfo.isfile, tar):
            content = tar.extractfile(member).read().rstrip(b"\0")
            assert not re.search(rb"PRIVATE KEY|/(dev|tmp|home|root|usr|var)/", content), member.name
