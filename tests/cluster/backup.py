"""Take a backup during a chaos run, restore it afterwards, and check what it holds."""

import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress

from tallymq import AlreadyDecided, TallyError
from tallymq._shared.backup.manifest import Manifest, ShardBackup
from tallymq.admin.backups import open_repository
from tests.cluster.deployment import Deployment, Site
from tests.cluster.field import READY_S
from tests.cluster.schedule import say
from tests.service.features.backups.runbook import tallymqd
from tests.support.waiting import wait_for
from tests.workloads.bodies import now_us
from tests.workloads.product.ledger import Ledger, check_restored
from tests.workloads.product.workload import POLL_S, SETTLE_S, Threads, Workload

DAY_MS = 86_400_000
Watermarks = Mapping[tuple[str, str, int], int]
"""The ack watermark of each group, topic and queue."""


def watermarks(site: Site) -> Watermarks:
    """Read where the groups are. The answer may lag, but never leads."""
    groups = {name: site.admin.describe_group(name) for name in site.admin.list_groups()}
    return {(name, each.topic, each.queue): each.ack_offset for name, group in groups.items() for each in group.queues}


def moved_back(before: Watermarks, restored: Watermarks) -> list[str]:
    """Return one line for each queue on which a restored group lacks acknowledgements."""
    return [
        f"{place} in the backup: acknowledged up to {restored.get(place, 0)} instead of {offset}"
        for place, offset in before.items()
        if restored.get(place, 0) < offset
    ]


class Backup:
    """One backup, which is tried again until the faults let it finish."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._url = deployment.field.folder / "backups"
        self._thread = Threads()
        self._is_started = False
        self._began_us = 0
        self._watermarks: Watermarks = {}

    def start(self) -> None:
        """Begin in the background, unless that has happened."""
        if not self._is_started:
            self._is_started = True
            self._thread.repeat(self._try, POLL_S)

    def wait(self) -> None:
        """Wait until the backup is complete. Raises TimeoutError."""
        wait_for("the backup", lambda: self._thread.expect_running() or self._thread.stopping.is_set(), SETTLE_S)

    def _try(self) -> None:
        site = self._deployment.site
        try:
            self._add_backup_from_the_future(site.admin.cluster_status().cluster)
            self._watermarks = watermarks(site)
            self._began_us = now_us()
            taken = site.admin.create_backup(self._url).backup
        except TallyError as error:
            say(f"the backup failed, and starts again: {error}")
        else:
            say(f"backup {taken.id} taken, {taken.size_bytes} bytes")
            self._thread.stopping.set()

    def _add_backup_from_the_future(self, cluster: str) -> None:
        """Leave an empty backup, as a machine whose clock was ahead would date it. The restore must not choose it."""
        time_ms = time.time_ns() // 1_000_000 + DAY_MS
        empty = ShardBackup(index=1, term=1, time_ms=0, state_format=0, state=[], bodies=[])
        open_repository(self._url).write_manifest(Manifest(cluster, "0.4.0", time_ms, [empty]))

    def check(self, workloads: Sequence[Workload]) -> list[str]:
        """Restore it on one node and return the violations. Stop the second site first: a mirror would fill gaps."""
        with self._deployment.single_node("restored") as cluster, ExitStack() as resources:
            (node,) = cluster.nodes
            restored = tallymqd("restore", self._url, "--config", node.folder / "node.toml")
            if restored.returncode:
                return [f"the restore failed: {restored.stderr}"]
            node.start()
            node.wait_ready(READY_S)
            cluster.wait_leaders(READY_S)
            site = Site(cluster, self._deployment.server.folder, resources)
            found = moved_back(self._watermarks, watermarks(site))
            visible = _contents(site, workloads)
            wait_for("the restored transactions to be decided", lambda: _commit_all(site), SETTLE_S, POLL_S)
            committed = _contents(site, workloads)
        ledgers: list[Ledger] = [ledger for workload in workloads for ledger in workload.ledgers]
        for each in ledgers:
            found += check_restored(each, self._began_us, visible[each.topic], committed[each.topic])
        shown, total = (sum(map(len, contents.values())) for contents in (visible, committed))
        say(f"restored {shown} visible messages, {total - shown} in doubt or held, {len(self._watermarks)} positions")
        return found


def _contents(site: Site, workloads: Sequence[Workload]) -> dict[str, list[str]]:
    return {
        ledger.topic: [workload.body_of(message) for message in site.read(ledger.topic)]
        for workload in workloads
        for ledger in workload.ledgers
    }


def _commit_all(site: Site) -> bool:
    """Commit the transactions in doubt, to show their messages. Return whether there were none."""
    for each in site.admin.list_transactions(in_doubt=True).transactions:
        with suppress(AlreadyDecided):
            site.admin.decide_transaction(each.transaction_id, commit=True, operator="chaos", reason="to read it")
    return site.is_at_rest()
