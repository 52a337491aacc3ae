"""The configurations in a shard's log, and the checks on a change (Ongaro's dissertation, chapter 4).

A configuration takes effect as soon as its entry is appended, before it is committed. A truncation therefore restores
the previous configuration.

After a restart, the configuration in effect is the latest one in the log. If the log has none, it is the configuration
stored with the log's base, or else the bootstrap configuration. The node finds its own member ID in the same way, but
never takes an ID that its name had on an earlier disk.
"""

from collections.abc import Collection
from dataclasses import dataclass

from tallymq.raftlog.membership import (
    Change,
    ChangeRejection,
    Configuration,
    Place,
    Promote,
    address,
    changed,
    decode_configuration,
    incarnation_of,
)
from tallymq.raftlog.raft.messages import Payload
from tallymq.raftlog.raft.progress import ProgressTracker

ADDRESSES_MAX = 64
"""Size of the address cache. It exceeds the largest number of members in a shard."""


@dataclass(frozen=True, slots=True)
class ConfigurationEntry:
    """A configuration, the index of its entry or of the base that holds it, and its encoding (b"" if bootstrap)."""

    index: int
    configuration: Configuration
    payload: bytes


class ConfigurationHistory:
    """The configurations of one log in index order: the configuration of the base, then one for each later change."""

    def __init__(self, bootstrap: Configuration, directory: bytes = b"") -> None:
        """`directory` is the ID of this node's data directory, or b"" if unknown."""
        self._bootstrap = bootstrap
        self._directory = directory
        self._entries = [ConfigurationEntry(0, bootstrap, b"")]
        # Every outgoing message needs an address. The cache is cleared whenever the entries change.
        self._addresses: dict[str, str] = {}

    @property
    def latest(self) -> Configuration:
        """The configuration in effect."""
        return self._entries[-1].configuration

    @property
    def latest_index(self) -> int:
        """The index of the latest configuration's entry, or 0 for the bootstrap configuration."""
        return self._entries[-1].index

    def add(self, index: int, payload: Payload) -> None:
        """Add the configuration of the entry at `index`. Raises ConfigurationDamaged."""
        self._entries.append(ConfigurationEntry(index, decode_configuration(payload), bytes(payload)))
        self._addresses.clear()

    def truncate(self, from_index: int) -> bool:
        """Drop the configurations from `from_index` on, and return whether there were any."""
        before = len(self._entries)
        self._entries = [entry for entry in self._entries if entry.index < from_index]
        self._addresses.clear()
        return len(self._entries) != before

    def rebase(self, index: int, payload: bytes, *, is_reset: bool = False) -> None:
        """Start the history at the configuration of the log's base. Raises ConfigurationDamaged.

        An empty payload means the bootstrap configuration if the log was reset. Otherwise it means the configuration
        that this history already has at `index`.
        """
        if payload:
            first = ConfigurationEntry(index, decode_configuration(payload), payload)
        else:
            first = ConfigurationEntry(0, self._bootstrap, b"") if is_reset else self.at(index)
        self._entries = [first, *[entry for entry in self._entries if entry.index > index]]
        self._addresses.clear()

    def at(self, index: int) -> ConfigurationEntry:
        """Return the configuration in effect at `index`. The oldest one known also covers all earlier indexes."""
        return next((entry for entry in reversed(self._entries) if entry.index <= index), self._entries[0])

    def may_include(self, member: str, applied_index: int) -> bool:
        """Return whether `member` is in the last applied configuration or in any later configuration.

        A truncation may put any of these configurations back into effect.
        """
        first = self.at(applied_index).index
        return any(member in entry.configuration.names for entry in self._entries if entry.index >= first)

    def own_member(self, node: str, storage_id: int) -> str:
        """Return the latest member ID that this node had with this storage ID and its current disk, or ""."""
        found = [entry.configuration.place_on(node) for entry in reversed(self._entries)]
        places = [place for place in found if place is not None]
        # An earlier entry may list the same member without its directory.
        former = {place.member for place in places if not self._is_of_this_disk(place)}
        return next((p.member for p in places if p.storage_id == storage_id and p.member not in former), "")

    def _is_of_this_disk(self, place: Place) -> bool:
        if self._bootstrap.voters:
            # A bootstrap member uses its name from the start. Peers reject it if the name belongs to another disk.
            return True
        # A node that joined with an empty disk finds its former ID in the log that it receives.
        if incarnation_of(place.member) == 0:
            return False
        return not (place.directory and self._directory) or place.directory == self._directory

    def applied_incarnation(self, node: str, applied_index: int) -> int:
        """Return the latest incarnation of `node` in the applied configurations, or 0 if there is none."""
        entries = reversed(self._entries)
        found = (entry.configuration.place_on(node) for entry in entries if entry.index <= applied_index)
        return next((max(incarnation_of(place.member), 0) for place in found if place is not None), 0)

    def was_added(self, node: str, storage_id: int, applied_index: int) -> bool:
        """Return whether any applied configuration lists `node` with this storage ID, even if a later one does not."""
        first = self.at(applied_index).index
        places = (entry.configuration.place_on(node) for entry in self._entries if entry.index <= first)
        return any(place is not None and place.storage_id == storage_id for place in places)

    def address_of(self, member: str) -> str:
        """Return the address (member ID and storage ID) of a current or former member."""
        known = self._addresses.get(member)
        if known is None:
            found = (entry.configuration.place(member) for entry in reversed(self._entries))
            known = next((address(member, place.storage_id) for place in found if place is not None), member)
            # Messages to non-members are rare, and their IDs must not grow the cache without bound.
            if len(self._addresses) < ADDRESSES_MAX:
                self._addresses[member] = known
        return known


def check_change(
    current: Configuration, change: Change, index: int, tracker: ProgressTracker, responsive: Collection[str]
) -> Configuration | ChangeRejection:
    """Return the configuration that `change` produces as the entry at `index`, or the reason for rejecting it.

    A learner is promoted only once it has synced nearly the whole log, so that commits do not wait for it. A change of
    voters is rejected unless the `responsive` members form a quorum of the new configuration.
    """
    result = changed(current, change, index)
    if isinstance(result, ChangeRejection):
        return result
    if isinstance(change, Promote) and not tracker.has_caught_up(change.member):
        return ChangeRejection.NOT_CAUGHT_UP
    voters = result.voter_names
    if voters != tracker.voters and 2 * len(voters.intersection(responsive)) <= len(voters):
        return ChangeRejection.WOULD_LOSE_QUORUM
    return result
