"""Who this node talks to: the members of its shards, by their logs, and the nodes that are about to be or just were.

Rule 1: a shard whose log names no members yet goes by the settings; from then on these only say where else to look.
Rule 2: who has gone stays connected until the change is applied here, and a while longer, so that it hears of it.
Rule 3: a member that is known by one data directory is not talked to where it shows another one, and is told so. A
founder that is told so ends: its disk is not the one by which it promised anything.
Rule 4: a node that was told to go, in every shard, talks to nobody.
Rule 5: of shards that this node has no copy of it knows what was long ago, and goes by none of it. It has the metadata
shard's, which names all nodes.
Rule 6: a node of the cluster that nothing here names is heard for a while where it says that it was added after all
that is known here: this node was away meanwhile, and learns who the members are. Who has nothing to tell is nobody.
Where clients have certificates of the nodes' authority, that of such a node must say that it is one. While this node
knows who leads the metadata, the entry that is claimed must be one that this leader has spoken of, and that it lacks.
Rule 7: a founder that names other founders is talked to where it is known by its directory, or nothing is known yet.
Rule 8: a node that a member tells of another copy of its directory ends, and notes it there: peers that are started
again have forgotten whom they met.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from tallymq.proto.hello_pb2 import TurnedAway
from tallymq.raftlog.errors import DirectoryRefused, how_to_replace
from tallymq.raftlog.membership import (
    LEARNERS_MAX,
    VOTERS_MAX,
    Configuration,
    Place,
    incarnation_of,
    member_and_memory,
    node_of,
)
from tallymq.raftlog.node.bootstrap import Founding
from tallymq.raftlog.raft.consensus import Consensus
from tallymq.raftlog.settings import METADATA_SHARD, HostSettings, Member
from tallymq.raftlog.storage.starts import note_other_copy, why_other_copy
from tallymq.raftlog.transport.dialer import Addresses
from tallymq.raftlog.transport.handshake import Greeting
from tallymq.raftlog.transport.links import Roster

LOG = logging.getLogger(__name__)

LINGER_ELECTIONS = 4
"""Election time-outs for which one that has gone stays connected: in two of them it asks for votes, and hears."""

NEWCOMERS_MAX = VOTERS_MAX + LEARNERS_MAX
"""That are heard at the same time before anything here names them."""


class PeerLinks(Protocol):
    """The links, as far as the members matter to them."""

    roster: Roster

    def greeting(self, peer: str) -> Greeting | None:
        """What a connected peer said of itself."""

    def set_peers(self, peers: Addresses) -> None:
        """Talk with these nodes, and with nobody else."""


class HostMembers:
    """One node's. `changed(shards)` is called on the loop after who the members of these are has changed.

    `ended(reason)`: this node must not go on, for it is not whom the others know under its name. `looked(shards)`: of
    these it may lead others than before, or have other members, or reach them.
    """

    def __init__(
        self,
        settings: HostSettings,
        links: PeerLinks,
        changed: Callable[[Sequence[int]], None],
        ended: Callable[[str], None] = lambda reason: None,
        looked: Callable[[Sequence[int]], None] = lambda shards: None,
    ) -> None:
        self._settings = settings
        self._links = links
        links.roster = self
        self._changed = changed
        self._ended = ended
        self._looked = looked
        self._loop = asyncio.get_running_loop()
        self.founding = Founding(settings, lambda node: links.greeting(node) is not None, self._loop.time)
        self._is_everywhere = settings.is_everywhere
        self._linger_s = LINGER_ELECTIONS * settings.election_ms_max / 1000
        self._shards: Mapping[int, Consensus] = {}
        self._registered: tuple[Member, ...] = ()
        self._linked: dict[str, tuple[Member, ...]] = {}
        self._leaving: dict[str, float] = {}
        self._newcomers: dict[str, float] = {}
        self._seen: dict[int, tuple[Configuration, bool]] = {}
        # Of each shard's newest configuration the members whose directory is known, by id: each message asks.
        self._bound: dict[int, tuple[Configuration, dict[str, Place]]] = {}
        # Something may have happened to these since the last turn, and to what does not follow from them alone.
        self._to_check: set[int] = set()
        self._check_all = False
        self._woken = self._stopped = self._said_removed = False
        self._timer: asyncio.TimerHandle | None = None

    def start(self, shards: Mapping[int, Consensus]) -> None:
        """Tell the links whom these shards' members live with; nobody is told of a change."""
        self._shards = shards
        self._seen = {number: _seen(shard) for number, shard in shards.items()}
        self._look()

    def stop(self) -> None:
        """Change nothing any more."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def wake(self, shard: int | None = None) -> None:
        """Something may have changed, in this shard or in any: see to it in the next turn of the loop, not in its own.

        After a failover hundreds of shards say so, each in its turn: all are gone through only where that is news.
        """
        if shard is None:
            self._check_all = True
        else:
            self._to_check.add(shard)
        if not self._woken:
            self._woken = True
            self._loop.call_soon(self._turn)

    def set_peers(self, members: Sequence[Member]) -> None:
        """Take note of the nodes of the cluster and of where they are reached: what counts before all else."""
        if self._registered != (registered := tuple(members)):
            self._registered = registered
            self.wake()

    def may_hear(self, shard: int, member: str) -> bool:
        """Return whether what is meant for a member of a shard may be said to whoever is connected under its name."""
        if not self._shards:
            return True
        configuration = self._shards[shard].configuration
        known = self._bound.get(shard)
        if known is None or known[0] is not configuration:
            bound = {place.member: place for place in configuration.places if place.directory}
            known = self._bound[shard] = (configuration, bound)
        place = known[1].get(member_and_memory(member)[0])
        greeting = self._links.greeting(place.node) if place is not None else None
        return greeting is None or not _is_another(greeting, place)

    # What the links ask (Roster)

    @property
    def member(self) -> str:
        """This node's member id in the metadata shard, "" where it has none."""
        return self._shards[METADATA_SHARD].member if self._shards else ""

    def is_former(self, greeting: Greeting) -> bool:
        """Return whether a node shows another data directory than the one it is known by; as a later member it may."""
        if self._is_later(greeting):
            return False
        # A copy may be long out of date, and this very node lead it: of one that was added, with its directory, the
        # metadata shard alone is asked. Not so of a founder: a shard that it led may know it by an earlier disk.
        # Where shards are on some of the nodes no copy is asked of anybody: it may be long out and not know.
        metadata = self._shards[METADATA_SHARD]
        place = metadata.configuration.place_on(greeting.node)
        was_added = place is not None and bool(place.directory) and incarnation_of(place.member) > 0
        known = self._held() if self._is_everywhere and not was_added else [metadata]
        return any(_is_another(greeting, shard.configuration.place_on(greeting.node)) for shard in known)

    def note_founders(self, greeting: Greeting) -> None:
        """Take note of which founders a node names: it decides whether this one may found a shard."""
        # Who lost its disk is told so, and ends: what it names keeps nobody waiting.
        if not self.is_former(greeting):
            self.founding.note_founders(greeting, has_data=self._has_data)

    def is_foreign(self, greeting: Greeting) -> bool:
        """Return whether a node names other founders, and is not known to be of this cluster."""
        if not self.founding.names_others(greeting):
            return False
        configuration = self._shards[METADATA_SHARD].configuration
        place = configuration.place_on(greeting.node)
        if place is None:
            # Who is taken out is talked to until all shards have let him go: he may still count in some.
            is_talked_to = greeting.node in self._linked
            return not is_talked_to and bool(configuration.voters) and not self.is_removed
        # With nothing here the other one must say who is who: it may know this node by a disk that was lost.
        return self._has_data and bool(self.founding.digest) and place.directory != greeting.directory

    def directory_of(self, shard: int, node: str) -> bytes:
        """Return the id of the data directory by which a shard may know a connected node, b"" for none yet.

        It follows the metadata shard. A node may be connected for some seconds after its power went: bound to that
        disk, the machine that takes its place would never be let in. Who leads the metadata sees to that (`Join`).
        """
        greeting = self._links.greeting(node)
        if greeting is None or shard == METADATA_SHARD:
            return greeting.directory if greeting is not None else b""
        place = self._shards[METADATA_SHARD].configuration.place_on(node)
        return greeting.directory if place is not None and place.directory == greeting.directory else b""

    def is_newcomer(self, greeting: Greeting) -> bool:
        """Let a node in that nothing here names, for a while, where it was added after all that is known here."""
        tls, now_s = self._settings.tls, self._loop.time()
        if tls is not None and tls.signs_clients and not greeting.is_certified:
            return False
        if self._is_belied(greeting):
            return False
        if not self._is_later(greeting) or self.is_removed or len(self._newcomers) >= NEWCOMERS_MAX:
            return False
        LOG.info("node %s says that it was added while this one was away: it is heard", greeting.node)
        self._newcomers[greeting.node] = now_s + self._linger_s
        self.wake()
        return True

    def turned_away(self, peer: str, reason: int) -> None:
        """Act on why a peer does not talk with this node (`TurnedAway.Reason`)."""
        if reason == TurnedAway.REASON_OTHER_FOUNDERS:
            self.founding.disagree(peer, has_data=self._has_data)
        elif reason == TurnedAway.REASON_OTHER_DIRECTORY:
            self._knows_another(peer)
        elif reason == TurnedAway.REASON_OTHER_COPY:
            self._knows_another_copy(peer)

    @property
    def _has_data(self) -> bool:
        """Whether this node is in a cluster, as far as its log says."""
        return self._shards[METADATA_SHARD].last_index > 0

    def _knows_another(self, peer: str) -> None:
        node = self._settings.node
        reason = (
            f"node {peer} knows {node} by another data directory than {self._settings.data_directory}; what {node} "
            f"promised is not known here, and nobody hears this node: {how_to_replace(node)}"
        )
        if self._settings.joins:
            # Of a node that was just added a peer that was away may not know yet.
            LOG.warning("%s", reason)
        else:
            self._ended(reason)

    def _knows_another_copy(self, peer: str) -> None:
        if self._shards[METADATA_SHARD].configuration.place_on(peer) is None:
            # It may be a machine that was removed, and kept its key: it must not end a node for good.
            return
        folder = self._settings.data_directory
        try:
            # It holds the loop up, as it should: this node has nothing more to say.
            note_other_copy(folder, peer)
        except DirectoryRefused as error:
            LOG.error("the other copy of the data directory could not be noted: %s", error)
        self._ended(why_other_copy(folder, self._settings.node, peer))

    def _is_belied(self, greeting: Greeting) -> bool:
        """Return whether the metadata has a leader, by whose word no entry that is missing here can have added it."""
        shard = self._shards.get(METADATA_SHARD)
        if shard is None or not shard.leader:
            return False
        return not shard.applied_index < incarnation_of(greeting.member) <= shard.leader_commit

    def _is_later(self, greeting: Greeting) -> bool:
        """Return whether it was added by an entry of the metadata shard that is not applied here, as far as it says."""
        shard = self._shards.get(METADATA_SHARD)
        known = shard.applied_configuration_index if shard is not None else 0
        return node_of(greeting.member) == greeting.node and incarnation_of(greeting.member) > known

    @property
    def is_removed(self) -> bool:
        """Whether this node was a member and is one of no shard any more."""
        shards = self._shards
        if not shards or any(shard.member and not _is_out(shard) for shard in shards.values()):
            return False
        # Who is about to join may have been named by an entry that was withdrawn. Who was in truly is not to come.
        # Who was taken out before it had applied that entry waits on: nobody sends it any more.
        return all(_is_out(shard) for shard in self._awaited()) or _was_in(shards[METADATA_SHARD])

    def _held(self) -> list[Consensus]:
        """Return the shards whose configurations are news: the metadata shard, and those that have a copy here."""
        return [
            shard for number, shard in self._shards.items() if number == METADATA_SHARD or shard.membership != "none"
        ]

    def _turn(self) -> None:
        self._woken = False
        if self._stopped or not self._shards:
            return
        if self.is_removed and not self._said_removed:
            self._said_removed = True
            LOG.warning("this node was removed from the cluster, and nobody talks to it any more: stop it")
        check_all, self._check_all = self._check_all, False
        to_check = sorted(self._shards if check_all else self._to_check)
        self._to_check.clear()
        now = {number: _seen(self._shards[number]) for number in to_check}
        changed = [number for number, seen in now.items() if seen != self._seen[number]]
        self._seen |= now
        if check_all or changed:
            self._look()
        # The others go by which disks the metadata shard knows (`directory_of`).
        self._looked(list(self._shards) if METADATA_SHARD in changed else to_check)
        if changed:
            self._changed(changed)

    def _look(self) -> None:
        wanted, now_s = self._wanted(), self._loop.time()
        for node in self._linked.keys() - wanted.keys():
            self._leaving.setdefault(node, now_s + self._linger_s)
        is_settled = all(shard.configuration_index <= shard.applied_index for shard in self._held())
        for node, until_s in list(self._leaving.items()):
            if node in wanted or (is_settled and now_s >= until_s):
                del self._leaving[node]
                if node not in wanted and not self.is_removed:
                    LOG.info("node %s is no member any more: it is not talked to from now on", node)
        self._linked = wanted | {node: self._linked[node] for node in self._leaving}
        self._newcomers = {
            node: until_s for node, until_s in self._newcomers.items() if node not in self._linked and now_s < until_s
        }
        self._links.set_peers(self._linked | dict.fromkeys(self._newcomers, ()))
        if self._timer is not None:
            self._timer.cancel()
        # Whom a node may hear also follows from what it has applied.
        waits = self._leaving or self._newcomers or not is_settled
        self._timer = self._loop.call_later(self._linger_s / LINGER_ELECTIONS, self.wake) if waits else None

    def _awaited(self) -> list[Consensus]:
        """Return the shards of which this node is sure to have a copy, sooner or later."""
        return [shard for number, shard in self._shards.items() if self._is_everywhere or number == METADATA_SHARD]

    def _wanted(self) -> dict[str, tuple[Member, ...]]:
        """Return where each node that matters is reached, the likeliest address first."""
        if self.is_removed:
            return {}
        places = [place for shard in self._held() for place in shard.configuration.places]
        # Thousands of shards name the same few nodes.
        reached = dict.fromkeys([(place.node, place.host, place.port) for place in places if place.host])
        known = [*self._registered, *[Member(*place) for place in reached]]
        nodes = {member.node for member in known}
        if any(not shard.configuration.voters for shard in self._awaited()):
            nodes.update(member.node for member in self._settings.peers)
        known += self._settings.peers
        found = {node: tuple(dict.fromkeys(each for each in known if each.node == node)) for node in sorted(nodes)}
        found.pop(self._settings.node, None)
        return found


def _is_another(greeting: Greeting, place: Place | None) -> bool:
    """Whether the other end has another data directory than the one the member of its name was added with."""
    return place is not None and place.directory != greeting.directory and bool(place.directory and greeting.directory)


def _seen(shard: Consensus) -> tuple[Configuration, bool]:
    return shard.configuration, shard.is_removed


def _was_in(shard: Consensus) -> bool:
    """Whether the entry that made this node a member is applied here, so that nothing withdraws it."""
    return 0 <= incarnation_of(shard.member) <= shard.applied_index


def _is_out(shard: Consensus) -> bool:
    """Whether this node knows that a majority has left it out."""
    if shard.is_removed:
        return True
    is_known = 0 <= incarnation_of(shard.member) <= shard.configuration_index <= shard.applied_index
    return is_known and bool(shard.configuration.voters) and shard.member not in shard.configuration.names
