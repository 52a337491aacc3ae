"""Which state machine versions the members of the shards support, and which nodes hold upgrades.

A node with the setting `hold_upgrades` is a *holder*. What a hold does depends on whether this node's replica of the
metadata shard has recorded a version yet, which `are_formats_known` tells:

- **The formats are known.** A hold stops every later version until the operator finishes the upgrade.
- **They are not known, and this node leads the metadata shard.** So the cluster is new. It has no older release to go
  back to, and a hold does not keep it from its first version.
- **They are not known, and this node does not lead.** The cluster may be new, or this replica may be behind. The node
  cannot tell, so a hold counts.
"""

import asyncio
from collections.abc import Callable, Iterable

from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Host, Shard
from tallymq.txn.model.commands import RaiseVersion
from tallymq.txn.model.types import MACHINE_VERSION_MIN, REFUNDS_VERSION, STATE_MACHINE_VERSION
from tallymq.txn.queries.cross_shard import recorded_version


class MemberVersions:
    """Remembers what the peers report in their handshakes. `upgrade` raises versions by it."""

    def __init__(
        self, node: str, host: Host, local_shards: Callable[[], Iterable[Shard]], holds_upgrades: Callable[[str], bool]
    ) -> None:
        """`local_shards` returns those with a replica here. `holds_upgrades` knows this node and the connected ones."""
        self._node = node
        self._host = host
        self._local_shards = local_shards
        self._holds_upgrades = holds_upgrades
        self._reported_versions: dict[str, int] = {}
        self._reported_holds: dict[str, bool] = {}
        self._is_forgetting = False
        self._at_minimum: set[int] = set()
        """The shards that are known to have the minimum version, so that a proposal need not read the state."""

    @property
    def _metadata(self) -> Shard:
        return self._host.shards[METADATA_SHARD]

    @property
    def are_formats_known(self) -> bool:
        """False while the cluster is new, or this replica is. Stored data: that of `f879a525` counts as new."""
        return recorded_version(self._metadata.view) >= REFUNDS_VERSION

    @property
    def _is_cluster_new(self) -> bool:
        """Whether the cluster has yet to choose its formats. Only the leader of the metadata shard can tell."""
        return self._metadata.is_leader and not self.are_formats_known

    def raise_to_minimum(self, shard: Shard) -> None:
        """Ahead of a command, propose the minimum version to a shard that is new, or has an older release's data.

        Every peer supports that version, so neither a node that is down nor a hold delays it. Raises RaftLogError.
        """
        if shard.number in self._at_minimum:
            return
        if recorded_version(shard.view) >= MACHINE_VERSION_MIN:
            self._at_minimum.add(shard.number)
            return
        version = MACHINE_VERSION_MIN
        if shard is self._metadata and self._is_cluster_new and self.upgrade_holders():
            # The hold keeps a new cluster on its first version, so that must be the newest that the nodes so far have.
            version = min([STATE_MACHINE_VERSION, *filter(None, self._reported_versions.values())])
        # If this proposal fails, so does the command, whose caller gets the error.
        proposal = shard.propose(RaiseVersion(version), ())
        proposal.add_done_callback(lambda done: done.cancelled() or done.exception())

    def blockers(self, shard: Shard, version: int) -> set[str]:
        """Return the nodes that keep a version from a shard: they have not reported support for it, or hold it.

        Every node counts, because a version raises the format of whole stores. All are members of the metadata shard.
        """
        if version <= max(MACHINE_VERSION_MIN, recorded_version(self._metadata.view)):
            return set()
        members = self._note_reports(self._metadata) | self._note_reports(shard)
        outdated = {each for each in members if self._reported_versions.get(each, 0) < version}
        return outdated | self.upgrade_holders() if self._is_upgrade_held() else outdated

    def upgrade_unfinished(self, shard: Shard, version: int) -> Refused:
        """Return the error for a call that needs a version which has `blockers`."""
        if not self._is_upgrade_held():
            return Refused(Error.UPGRADE_UNFINISHED, ", ".join(sorted(self.blockers(shard, version))))
        if self.are_formats_known:
            message = "The upgrade is held, and this request needs the new formats."
            hint = "Once all nodes run the new version, run `tallymq cluster finish-upgrade`. It cannot be undone."
        else:
            message = "This node does not know the cluster's formats yet."
            hint = "Retry once it has caught up: see `tallymq cluster health`."
        return Refused(Error.UPGRADE_UNFINISHED, message=message, hint=hint)

    def upgrade_holders(self) -> set[str]:
        """Return the nodes with the setting `hold_upgrades`. One is enough, because a raise cannot be undone."""
        self._note_reports(self._metadata)
        # The members of other shards count too: a joined node with an empty replica of the metadata knows only those.
        holders = {each for each, holds in self._reported_holds.items() if holds}
        return holders | {self._node} if self._holds_upgrades(self._node) else holders

    def _is_upgrade_held(self) -> bool:
        """Return whether the versions beyond that of the metadata shard wait for the operator."""
        return not self._is_cluster_new and bool(self.upgrade_holders())

    def _note_reports(self, shard: Shard) -> set[str]:
        """Remember what the other members of a shard have reported since this node started, and return them.

        A connected member counts by its current report, because it may have restarted with another version. A
        disconnected one counts by its last report, so that a node that is down does not block transactions: its store
        prevents a downgrade below that version for as long as it is a member.
        """
        members = {*shard.voters, *shard.learners} - {self._node}
        connected = self._host.connected_peers()
        for each in members:
            reported = self._host.machine_version_of(each)
            if reported or each in connected:
                self._reported_versions[each] = reported
                self._reported_holds[each] = self._holds_upgrades(each)
        return members

    def membership_changed(self) -> None:
        """Forget the versions of nodes that belong to no local shard: they may return empty, with another version."""
        if not self._is_forgetting:
            # Coalesced: when a node joins or leaves, hundreds of shards change in one loop iteration.
            self._is_forgetting = True
            asyncio.get_running_loop().call_soon(self._forget_non_members)

    def _forget_non_members(self) -> None:
        self._is_forgetting = False
        members = {each for shard in self._local_shards() for each in (*shard.voters, *shard.learners)}
        self._reported_versions = {
            each: reported for each, reported in self._reported_versions.items() if each in members
        }
        self._reported_holds = {each: holds for each, holds in self._reported_holds.items() if each in members}
