"""Selects this node's peers: the members of its shards, plus nodes that are joining or were just removed.

- A shard whose log has no configuration yet uses the settings. After that, the settings only supply extra addresses.
- A removed member stays connected until the change is applied here, and a little longer so that the member learns of
  its removal.
- A member bound to one data directory is rejected, and told why, if it presents another directory. A bootstrap member
  that gets this rejection stops, because its disk lacks the votes and entries it acknowledged.
- A node that was removed from every shard connects to no peers.
- Configurations of shards without a local replica are stale and are ignored. The metadata shard lists all nodes.
- An unknown node of this cluster is accepted temporarily if it claims to have been added after the last configuration
  applied here, so that a node that was offline can learn the current members. If the nodes' CA also signs client
  certificates, the newcomer needs a node certificate. If the metadata leader is known, the claimed entry must be
  committed by that leader and not yet applied here.
- A bootstrap member with a different `members` setting is accepted only if it is known by its directory, or if this
  node has no data yet.
- When a member reports having met another copy of this node's data directory, this node stops and records the fact in
  the directory, because peers forget it when they restart. The node also stops, and records why, when a member is in a
  later epoch.

An unknown node's claim cannot be verified, only its certificate. A node certificate carries `tallymq://CLUSTER/NODE`.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from tallymq.proto.hello_pb2 import HandshakeRejection
from tallymq.raftlog.errors import DirectoryRefused, how_to_replace
from tallymq.raftlog.membership import (
    LEARNERS_MAX,
    VOTERS_MAX,
    Configuration,
    Place,
    incarnation_of,
    node_of,
    split_address,
)
from tallymq.raftlog.node.bootstrap import BootstrapGuard
from tallymq.raftlog.raft.consensus import Consensus
from tallymq.raftlog.settings import METADATA_SHARD, HostSettings, Member
from tallymq.raftlog.storage.epoch_file import EpochRecord, explain_fenced, read_epoch, write_epoch
from tallymq.raftlog.storage.starts import explain_duplicate, note_duplicate
from tallymq.raftlog.transport.dialer import Addresses
from tallymq.raftlog.transport.handshake import Greeting
from tallymq.raftlog.transport.links import Roster

LOG = logging.getLogger(__name__)

LINGER_ELECTIONS = 4
"""For how many election timeouts a removed member stays connected.

Within two timeouts it requests votes, and the leader answers with a removal notice.
"""

NEWCOMERS_MAX = VOTERS_MAX + LEARNERS_MAX
"""Maximum number of unknown nodes accepted temporarily at one time."""


class PeerLinks(Protocol):
    """The part of `Links` that this module uses."""

    roster: Roster

    def greeting(self, peer: str) -> Greeting | None:
        """Return a connected peer's hello, or None."""

    def set_peers(self, peers: Addresses) -> None:
        """Replace the set of peers."""


class HostMembers:
    """Keeps the links' peer set in step with the shards' configurations.

    Callbacks run on the event loop. `changed(shards)` reports that the members of these shards changed. `ended(reason)`
    reports that this node must stop, for example because its peers know a different data directory under its name.
    `checked(shards)` reports that the leadership, members or connections of these shards may have changed.
    """

    def __init__(
        self,
        settings: HostSettings,
        links: PeerLinks,
        changed: Callable[[Sequence[int]], None],
        ended: Callable[[str], None] = lambda reason: None,
        checked: Callable[[Sequence[int]], None] = lambda shards: None,
    ) -> None:
        self._settings = settings
        self._links = links
        links.roster = self
        self._changed = changed
        self._ended = ended
        self._checked = checked
        self._loop = asyncio.get_running_loop()
        self.bootstrap = BootstrapGuard(settings, lambda node: links.greeting(node) is not None, self._loop.time)
        self._is_fully_replicated = settings.is_fully_replicated
        self._linger_s = LINGER_ELECTIONS * settings.election_ms_max / 1000
        self._shards: Mapping[int, Consensus] = {}
        self._registered: tuple[Member, ...] = ()
        self._linked: dict[str, tuple[Member, ...]] = {}
        self._leaving: dict[str, float] = {}
        self._newcomers: dict[str, float] = {}
        self._seen: dict[int, tuple[Configuration, bool]] = {}
        # Per shard, the latest configuration and its bound members by ID. Cached because every send checks it.
        self._bound: dict[int, tuple[Configuration, dict[str, Place]]] = {}
        # Shards to re-check in the next step, and whether a node-wide change requires checking all.
        self._to_check: set[int] = set()
        self._check_all = False
        self._woken = self._stopped = self._logged_removal = False
        self._timer: asyncio.TimerHandle | None = None

    def start(self, shards: Mapping[int, Consensus]) -> None:
        """Give the links their initial peers. No callback is invoked."""
        self._shards = shards
        self._seen = {number: _seen(shard) for number, shard in shards.items()}
        self._update_peers()

    def add_shard(self, number: int) -> None:
        """Watch a shard that was added to the mapping given to `start`."""
        self._seen[number] = _seen(self._shards[number])

    def use_partial_replication(self) -> None:
        """From now on expect replicas of only some shards."""
        self._is_fully_replicated = False
        self.wake()

    def stop(self) -> None:
        """Stop updating the peer set."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def wake(self, shard: int | None = None) -> None:
        """Schedule a check of `shard` (None: all shards) for the next loop iteration.

        After a failover hundreds of shards call this one after another, so the peer set is rebuilt from all shards only
        if a configuration has actually changed.
        """
        if shard is None:
            self._check_all = True
        else:
            self._to_check.add(shard)
        if not self._woken:
            self._woken = True
            self._loop.call_soon(self._run_once)

    def set_peers(self, members: Sequence[Member]) -> None:
        """Set the cluster's registered nodes. Their addresses take precedence over all others."""
        if self._registered != (registered := tuple(members)):
            self._registered = registered
            self.wake()

    def may_send_to(self, shard: int, member: str) -> bool:
        """Return whether messages for `member` may go to the process that is connected under its node's name."""
        if not self._shards:
            return True
        configuration = self._shards[shard].configuration
        known = self._bound.get(shard)
        if known is None or known[0] is not configuration:
            bound = {place.member: place for place in configuration.places if place.directory}
            known = self._bound[shard] = (configuration, bound)
        place = known[1].get(split_address(member)[0])
        greeting = self._links.greeting(place.node) if place is not None else None
        return greeting is None or not _has_other_directory(greeting, place)

    # The Roster protocol, called by the links

    @property
    def member(self) -> str:
        """This node's member ID in the metadata shard, or ""."""
        return self._shards[METADATA_SHARD].member if self._shards else ""

    def has_wrong_directory(self, greeting: Greeting) -> bool:
        """Return whether a peer is bound to another data directory than it presents, and was not re-added since."""
        if self._was_added_later(greeting):
            return False
        # A local replica may be stale, and the peer may even lead that shard. So a node that was added with its
        # directory is checked against the metadata shard only. A bootstrap member is checked against every shard,
        # because a shard that it led may have bound an earlier disk. If shards live on a subset of the nodes, only the
        # metadata shard counts: another replica may have been removed long ago without learning of it.
        metadata = self._shards[METADATA_SHARD]
        place = metadata.configuration.place_on(greeting.node)
        was_added = place is not None and bool(place.directory) and incarnation_of(place.member) > 0
        known = self._held() if self._is_fully_replicated and not was_added else [metadata]
        return any(_has_other_directory(greeting, shard.configuration.place_on(greeting.node)) for shard in known)

    def note_bootstrap_members(self, greeting: Greeting) -> None:
        """Record which bootstrap members a peer reports. This decides whether this node may bootstrap a shard."""
        # A peer that lost its disk is rejected and stops, so its setting must not block bootstrapping.
        if not self.has_wrong_directory(greeting):
            self.bootstrap.note_bootstrap_members(greeting, has_data=self._has_data)

    def is_foreign(self, greeting: Greeting) -> bool:
        """Return whether a peer reports different bootstrap members and is not known to belong to this cluster."""
        if not self.bootstrap.has_other_members(greeting):
            return False
        configuration = self._shards[METADATA_SHARD].configuration
        place = configuration.place_on(greeting.node)
        if place is None:
            # A node that is being removed stays connected until every shard has dropped it: it may still vote.
            is_linked = greeting.node in self._linked
            return not is_linked and bool(configuration.voters) and not self.is_removed
        # Without local data, let the peer decide: it may know this node by a disk that was lost.
        return self._has_data and bool(self.bootstrap.digest) and place.directory != greeting.directory

    def directory_of(self, shard: int, node: str) -> bytes:
        """Return the data directory ID to which a shard may bind a connected peer; b"" if there is none yet.

        Other shards follow the metadata shard, whose leader handles replacements (`Join`). A peer can appear connected
        for seconds after losing power, and binding that disk would lock out its replacement.
        """
        greeting = self._links.greeting(node)
        if greeting is None or shard == METADATA_SHARD:
            return greeting.directory if greeting is not None else b""
        place = self._shards[METADATA_SHARD].configuration.place_on(node)
        return greeting.directory if place is not None and place.directory == greeting.directory else b""

    def is_newcomer(self, greeting: Greeting) -> bool:
        """Accept an unknown node temporarily if it was added after the last configuration applied here."""
        tls, now_s = self._settings.tls, self._loop.time()
        if tls is not None and tls.signs_clients and not greeting.is_certified:
            return False
        if self._is_greeting_refuted(greeting):
            return False
        if not self._was_added_later(greeting) or self.is_removed or len(self._newcomers) >= NEWCOMERS_MAX:
            return False
        LOG.info(
            "accepting node %s, which reports that it was added while this node was offline",
            greeting.node,
            extra={"peer": greeting.node},
        )
        self._newcomers[greeting.node] = now_s + self._linger_s
        self.wake()
        return True

    def on_rejected(self, peer: str, reason: int) -> None:
        """Handle a peer's rejection of this node. `reason` is a `HandshakeRejection.Reason`."""
        if reason == HandshakeRejection.REASON_BOOTSTRAP_MISMATCH:
            self.bootstrap.disagree(peer, has_data=self._has_data)
        elif reason == HandshakeRejection.REASON_OTHER_DIRECTORY:
            self._on_directory_mismatch(peer)
        if self._shards[METADATA_SHARD].configuration.place_on(peer) is None:
            # The peer may be a removed machine that kept its key. It must not be able to disable a node.
            return
        if reason == HandshakeRejection.REASON_DUPLICATE_DIRECTORY:
            self._on_duplicate_directory(peer)
        elif reason == HandshakeRejection.REASON_EARLIER_EPOCH:
            self._on_later_epoch(peer)

    @property
    def _has_data(self) -> bool:
        """Whether this node's log shows that it belongs to a cluster."""
        return self._shards[METADATA_SHARD].last_index > 0

    def _on_directory_mismatch(self, peer: str) -> None:
        node = self._settings.node
        reason = (
            f"node {peer} knows {node} by a different data directory than {self._settings.data_directory}; this "
            f"directory lacks what {node} acknowledged, so its peers reject it. First check that its volume is "
            f"mounted there, and that the setting `data` is right. Only if the data is lost, {how_to_replace(node)}"
        )
        if self._settings.joins:
            # A peer that was offline may not know yet that this node was just added.
            LOG.warning("%s", reason)
        else:
            self._ended(reason)

    def _on_duplicate_directory(self, peer: str) -> None:
        folder = self._settings.data_directory
        try:
            # This blocks the loop on purpose: the node must send nothing more.
            note_duplicate(folder, peer)
        except DirectoryRefused as error:
            LOG.error("could not record that the data directory has a duplicate: %s", error)
        self._ended(explain_duplicate(folder, self._settings.node, peer))

    def _on_later_epoch(self, peer: str) -> None:
        folder = self._settings.data_directory
        try:
            write_epoch(folder, EpochRecord(read_epoch(folder).epoch, fenced_by=peer))
        except DirectoryRefused as error:
            LOG.error("could not record that this node is fenced: %s", error)
        self._ended(explain_fenced(folder, self._settings.node, peer))

    def _is_greeting_refuted(self, greeting: Greeting) -> bool:
        """Return whether the metadata leader's commit index rules out the entry by which the peer says it joined."""
        shard = self._shards.get(METADATA_SHARD)
        if shard is None or not shard.leader:
            return False
        return not shard.applied_index < incarnation_of(greeting.member) <= shard.leader_commit

    def _was_added_later(self, greeting: Greeting) -> bool:
        """Return whether the peer claims to have been added by a metadata entry that is not yet applied here."""
        shard = self._shards.get(METADATA_SHARD)
        known = shard.applied_configuration_index if shard is not None else 0
        return node_of(greeting.member) == greeting.node and incarnation_of(greeting.member) > known

    @property
    def is_removed(self) -> bool:
        """Whether this node was a member and has been removed from every shard."""
        shards = self._shards
        if not shards or any(shard.member and not _removal_is_committed(shard) for shard in shards.values()):
            return False
        # A joining node may appear removed because the entry that added it was truncated. That is impossible once it
        # has applied the entry. A node that was removed before it applied the entry keeps waiting, because no leader
        # will send the entry any more.
        return all(map(_removal_is_committed, self._awaited())) or _join_is_applied(shards[METADATA_SHARD])

    def _held(self) -> list[Consensus]:
        """Return the shards whose configurations are current: the metadata shard and those with a local replica."""
        return [
            shard for number, shard in self._shards.items() if number == METADATA_SHARD or shard.membership != "none"
        ]

    def _run_once(self) -> None:
        self._woken = False
        if self._stopped or not self._shards:
            return
        if self.is_removed and not self._logged_removal:
            self._logged_removal = True
            LOG.warning("this node was removed from the cluster and its peers ignore it: stop it")
        check_all, self._check_all = self._check_all, False
        to_check = sorted(self._shards if check_all else self._to_check)
        self._to_check.clear()
        now = {number: _seen(self._shards[number]) for number in to_check}
        changed = [number for number, seen in now.items() if seen != self._seen[number]]
        self._seen |= now
        if check_all or changed:
            self._update_peers()
        # The other shards bind directories according to the metadata shard (see `directory_of`).
        self._checked(list(self._shards) if METADATA_SHARD in changed else to_check)
        if changed:
            self._changed(changed)

    def _update_peers(self) -> None:
        desired, now_s = self._desired_peers(), self._loop.time()
        for node in self._linked.keys() - desired.keys():
            self._leaving.setdefault(node, now_s + self._linger_s)
        is_settled = all(shard.configuration_index <= shard.applied_index for shard in self._held())
        for node, until_s in list(self._leaving.items()):
            if node in desired or (is_settled and now_s >= until_s):
                del self._leaving[node]
                if node not in desired and not self.is_removed:
                    LOG.info("disconnecting from node %s, which is no longer a member", node, extra={"peer": node})
        self._linked = desired | {node: self._linked[node] for node in self._leaving}
        self._newcomers = {
            node: until_s for node, until_s in self._newcomers.items() if node not in self._linked and now_s < until_s
        }
        self._links.set_peers(self._linked | dict.fromkeys(self._newcomers, ()))
        if self._timer is not None:
            self._timer.cancel()
        # Poll, because the peer set also depends on timeouts and on the applied index.
        waits = self._leaving or self._newcomers or not is_settled
        self._timer = self._loop.call_later(self._linger_s / LINGER_ELECTIONS, self.wake) if waits else None

    def _awaited(self) -> list[Consensus]:
        """Return the shards of which this node is certain to hold a replica eventually."""
        return [
            shard for number, shard in self._shards.items() if self._is_fully_replicated or number == METADATA_SHARD
        ]

    def _desired_peers(self) -> dict[str, tuple[Member, ...]]:
        """Return the addresses of each required peer, most likely first."""
        if self.is_removed:
            return {}
        places = [place for shard in self._held() for place in shard.configuration.places]
        # Deduplicate first: thousands of shards list the same few nodes.
        reached = dict.fromkeys([(place.node, place.host, place.port) for place in places if place.host])
        known = [*self._registered, *[Member(*place) for place in reached]]
        nodes = {member.node for member in known}
        if any(not shard.configuration.voters for shard in self._awaited()):
            nodes.update(member.node for member in self._settings.peers)
        known += self._settings.peers
        found = {node: tuple(dict.fromkeys(each for each in known if each.node == node)) for node in sorted(nodes)}
        found.pop(self._settings.node, None)
        return found


def _has_other_directory(greeting: Greeting, place: Place | None) -> bool:
    """Return whether the peer's data directory differs from the one to which the member is bound."""
    return place is not None and place.directory != greeting.directory and bool(place.directory and greeting.directory)


def _seen(shard: Consensus) -> tuple[Configuration, bool]:
    return shard.configuration, shard.is_removed


def _join_is_applied(shard: Consensus) -> bool:
    """Return whether the entry that added this node is applied here, so that it can no longer be truncated."""
    return 0 <= incarnation_of(shard.member) <= shard.applied_index


def _removal_is_committed(shard: Consensus) -> bool:
    """Return whether this node knows that its removal from the shard is committed."""
    if shard.is_removed:
        return True
    is_known = 0 <= incarnation_of(shard.member) <= shard.configuration_index <= shard.applied_index
    return is_known and bool(shard.configuration.voters) and shard.member not in shard.configuration.names
