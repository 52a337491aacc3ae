"""Placement moves a shard to its desired members one change at a time, whichever nodes are down."""

import itertools
from collections.abc import Iterable

import msgspec
import pytest

from tallymq.raftlog.membership import (
    AddLearner,
    Change,
    ChangeRejection,
    Configuration,
    Place,
    Promote,
    Remove,
    changed,
    node_of,
)
from tallymq.raftlog.node.placement import (
    DesiredMembers,
    NodePlace,
    desired_members,
    desired_voters,
    interim_voters,
    is_as_desired,
    next_change,
    successors,
)
from tallymq.raftlog.settings import Member

PLACES = {name: Member(name, f"host-{name}", 7071) for name in "abcdefg"}


def members(text: str) -> tuple[Place, ...]:
    """Parse member IDs such as "a b c+9"."""
    return tuple(Place(member, node_of(member), f"host-{node_of(member)}", 7071) for member in sorted(text.split()))


def places_of(nodes: Iterable[str]) -> dict[str, Member]:
    """Return the addresses of these nodes. All other nodes are leaving the cluster."""
    return {name: PLACES[name] for name in nodes}


def said(change: Change | None) -> str:
    """Return a short description of a change."""
    if change is None:
        return "-"
    return (
        f"add {change.node}" if isinstance(change, AddLearner) else f"{type(change).__name__.lower()} {change.member}"
    )


# voters | learners | desired | lagging learners | unreachable | the next change. "a" leads. A desired node in capitals
# is awaited although it is unreachable.
TABLE = """
a b c     |         | abc   |   |    | -
a b c     |         | abcd  |   |    | add d
a b c     |         | abcde |   |    | add d
a b c     | d+9     | abcde |   |    | add e
a b c     | d+9     | abcd  |   |    | promote d+9
a b c     | d+9     | abcd  | d |    | -
a b c     | d+9     | abcd  |   | d  | -
a b c     |         | abcd  |   | d  | -
a b c     | d+9     | abc   |   |    | remove d+9
a b c     | d+9     | abc   | d | d  | remove d+9
a b c d e |         | abc   |   |    | remove d
a b c d e |         | abc   |   | e  | remove e
a b c d e |         | bcd   |   |    | remove e
a b c d   |         | bcd   |   |    | remove a
a b c     |         | bc    |   | c  | -
a b c     |         | ac    |   | c  | -
a b c     |         | ab    |   | c  | remove c
a b       |         | a     |   |    | remove b
a b       |         | a     |   | b  | remove b
a         |         |       |   |    | -
a b c     | d+9     |       |   |    | -
a         |         | b     |   | b  | -
a         |         | b     |   |    | add b
a         | b+2     | b     |   |    | promote b+2
a b+2     |         | b     |   |    | remove a
a b c     |         | abd   |   | c  | add d
a b c     | d+9     | abd   | d | c  | -
a b c     | d+9     | abd   |   | c  | promote d+9
a b c d+9 |         | abd   |   | c  | remove c
a b c d e |         | abcdf |   | e  | add f
a b c d e | f+9     | abcdf | f | e  | -
a b c d e | f+9     | abcdf |   | e  | remove e
a b c d e | f+9     | abcdf |   | de | remove e
a b c d e | f+9     | abcdg |   |    | remove f+9
a b       |         | abc   |   | c  | -
a b       |         | abc   |   |    | add c
a b       | c+9     | abc   |   |    | promote c+9
a b c+9   |         | abc   |   |    | -
a b c     | d+9     | abd   |   | bc | -
a b d+9   |         | abc   |   | c  | remove d+9
a b d     |         | abc   |   | c  | remove d
a b d     | c+9     | abc   | c | c  | remove d
a b d     | c+9     | abc   | c |    | -
a b d     |         | abc   |   | bc | -
a b d     |         | abC   |   | c  | -
a b c     |         | abD   |   | d  | -
a b c     | d+9     | abD   |   | d  | -
a b e f   | d+9     | def   | d |    | remove b
a b e f   |         | def   |   | d  | remove b
a b e f   | d+9     | def   | d | b  | remove b
a b e f   | d+9     | def   | d | f  | -
a b e f   | d+9     | def   | de |   | -
a b f     | d+9 e+8 | def   | de |   | -
"""


@pytest.mark.parametrize("line", TABLE.strip().splitlines())
def test_placement_chooses_the_next_membership_change(line: str) -> None:
    voters, learners, desired, lagging, unreachable, expected = (part.strip() for part in line.split("|"))
    configuration = Configuration(members(voters), members(learners))
    found = next_change(
        configuration,
        places_of(desired.lower()),
        DesiredMembers(frozenset(desired.lower())),
        "a",
        lambda node: node not in lagging,
        PLACES.keys() - set(unreachable),
        {name.lower() for name in desired if name.isupper()},
    )
    assert said(found) == expected
    if isinstance(found, AddLearner):
        assert (found.host, found.port) == (f"host-{found.node}", 7071)


def test_a_node_with_a_full_disk_loses_its_replica_first() -> None:
    """The incoming replica may be waiting for that space."""

    def first(voters: str, learners: str = "", full: str = "") -> str:
        rebuilt = tuple(msgspec.structs.replace(place, returning=True) for place in members(learners))
        desired, heard = DesiredMembers(frozenset("aef")), PLACES.keys() - {"f"}
        change = next_change(
            Configuration(members(voters), rebuilt),
            PLACES,
            desired,
            "a",
            lambda node: node not in learners,
            heard,
            (),
            full,
        )
        return said(change)

    assert first("a b c e") == "remove b"
    assert first("a b c e", full="cd") == "remove c"
    assert first("a b e", "c+9", full="b") == "remove c+9", "it has nothing yet"
    assert first("a e", "c+9", full="c") == "-"


def test_a_node_with_an_unknown_storage_id_is_waited_for() -> None:
    configuration = Configuration(members("a b c"))
    assert (
        next_change(configuration, {}, DesiredMembers(frozenset("abcd")), "a", lambda node: True, set("abcd")) is None
    )


def subsets(names: str, low: int, high: int) -> list[frozenset[str]]:
    return [frozenset(found) for size in range(low, high + 1) for found in itertools.combinations(names, size)]


@pytest.mark.parametrize("before", [set("a"), set("ab"), set("abc"), set("abcd"), set("abcde")])
@pytest.mark.long
@pytest.mark.sample(1)
def test_every_desired_state_is_reached_by_allowed_steps_without_losing_a_quorum(before: set[str]) -> None:
    cases = itertools.product(subsets("abcdefg", 1, 5), subsets("abcdefg", 0, 2), (True, False))
    for desired, lost, waits in cases:
        alive = PLACES.keys() - lost
        leader = min(before & alive, default="")
        if 2 * len(before & alive) <= len(before):
            continue
        configuration, index, least = Configuration(members(" ".join(before))), 10, len(before)
        for _ in range(40):
            change = next_change(
                configuration,
                places_of(desired),
                DesiredMembers(desired),
                leader,
                lambda node: True,
                alive,
                awaited=desired if waits else (),
            )
            if change is None:
                break
            after = changed(configuration, change, index := index + 1)
            assert not isinstance(after, ChangeRejection)
            voters = {place.node for place in after.voters}
            assert 2 * len(voters & alive) > len(voters)
            configuration, least = after, min(least, len(voters))
            if leader not in voters:
                leader = min(voters & alive)
        else:
            pytest.fail(f"{before} to {desired} without {lost} never ends")
        # A replica leaves early only to free space. Otherwise its replacement arrives first.
        if waits:
            assert least >= min(len(before), len(desired), 4)
        elif 2 * len(desired & before & alive) > len(desired & before):
            assert {place.node for place in configuration.voters} <= desired, "a node that is not desired is removed"
        if desired <= alive:
            assert is_as_desired(configuration, DesiredMembers(desired)), (before, desired, lost, configuration)


def test_replicas_are_replaced_one_for_one() -> None:
    for desired in subsets("abcdefg", 3, 3):
        for slow in subsets("".join(sorted(desired - set("abc"))), 0, 3):
            configuration, counts = Configuration(members("a b c")), []
            for index in range(10, 40):
                leader = min(place.node for place in configuration.voters)
                change = next_change(
                    configuration,
                    PLACES,
                    DesiredMembers(desired),
                    leader,
                    lambda node, slow=slow: node not in slow,
                    PLACES.keys(),
                )
                if change is None:
                    break
                after = changed(configuration, change, index)
                assert isinstance(after, Configuration)
                configuration = after
                counts.append(len(configuration.voters))
            voters = {place.node for place in configuration.voters}
            assert desired - slow <= voters
            assert min(counts, default=3) == len(voters) == 3, (desired, slow)


def test_a_replica_is_kept_until_a_node_that_lost_its_disk_has_rejoined() -> None:
    """That node is to replace the replica. Until it is back, only two would be left, and neither could fail."""

    def change(voters: str, awaited: str, heard: str = "abc") -> str:
        desired, staying = DesiredMembers(frozenset("ab")), places_of("abc")
        return said(next_change(Configuration(members(voters)), staying, desired, "a", lambda _: True, heard, awaited))

    assert change("a b c", awaited="d") == "-"
    assert change("a b c", awaited="") == "remove c"
    assert change("a b c d", awaited="d") == "remove d", "it has none of what it had"
    assert change("a b c d", awaited="d", heard="ab") == "remove d", "another one is away"


def test_a_member_that_lost_its_disk_is_removed_while_another_is_still_to_be_added() -> None:
    """It rejoins only once no shard lists its old member ID, and others may hold the needed space until then."""
    (coming,) = members("e+9")

    def change(learner: Place, heard: str) -> str:
        now, desired = Configuration(members("a c d"), (learner,)), DesiredMembers(frozenset("ae"))
        return said(next_change(now, places_of("ace"), desired, "a", lambda node: node != "e", heard, "ade"))

    assert change(coming, "ace") == "remove d"
    assert change(msgspec.structs.replace(coming, returning=True), "ace") == "remove d"
    assert change(coming, "acde") == "-", "it is there yet"
    assert change(coming, "ae") == "-", "no majority would be left"


def test_a_leaving_node_is_removed_first_even_if_it_leads() -> None:
    now, staying = Configuration(members("a b e f"), members("c+9")), {name: PLACES[name] for name in "abcde"}
    heard = set("abcef")
    assert (
        said(next_change(now, staying, DesiredMembers(frozenset("abc")), "f", lambda node: node != "c", heard))
        == "remove f"
    )


def test_the_replica_to_remove_is_chosen_to_preserve_zone_coverage() -> None:
    now, desired = Configuration(members("a b c e")), DesiredMembers(frozenset("ade"))
    zones = dict(zip("abcde", "xyzyz", strict=True))
    found = next_change(now, PLACES, desired, "a", lambda node: node != "d", PLACES.keys() - {"d"}, zones=zones)
    assert said(found) == "remove c"
    here = zones | {"c": "y", "b": "z"}
    found = next_change(now, PLACES, desired, "a", lambda node: node != "d", PLACES.keys() - {"d"}, zones=here)
    assert said(found) == "remove b"


def test_up_to_five_nodes_hold_every_shard() -> None:
    nodes = [NodePlace(name) for name in "abcde"]
    for shard in range(8):
        assert desired_voters(nodes, shard) == set("abcde")
        assert desired_voters(nodes[:3], shard) == set("abc")


def test_partial_replication_is_balanced_and_the_metadata_shard_is_everywhere() -> None:
    nodes = [NodePlace(name) for name in "abcde"]
    held = [desired_voters(nodes, shard, replication_factor=3) for shard in range(1, 16)]
    assert all(len(names) == 3 for names in held)
    assert {name: sum(name in names for names in held) for name in "abcde"} == dict.fromkeys("abcde", 9)
    assert desired_voters(nodes, 0, replication_factor=3) == set("abcde")
    assert desired_voters(nodes[:2], 1, replication_factor=3) == set("ab")
    zoned = [NodePlace(name, zone) for name, zone in zip("abcde", "xxyyz", strict=True)]
    for shard in range(1, 16):
        found = desired_voters(zoned, shard, replication_factor=3)
        assert len({node.zone for node in zoned if node.name in found}) == 3, "never together where they can be apart"


def test_five_voters_are_spread_across_zones_and_balanced_over_nodes() -> None:
    nodes = [NodePlace(name, zone) for name, zone in zip("abcdefghi", "xxxyyyzzz", strict=True)]
    counts = dict.fromkeys("abcdefghi", 0)
    for shard in range(90):
        found = desired_voters(nodes, shard)
        assert found == desired_voters(nodes[::-1], shard)
        assert sorted(sum(node.zone == zone and node.name in found for node in nodes) for zone in "xyz") == [1, 2, 2]
        for name in found:
            counts[name] += 1
    assert min(counts.values()) == max(counts.values()) == 50


def test_a_shard_is_in_its_desired_state_only_when_all_members_are_present() -> None:
    desired = DesiredMembers(frozenset("ab"))
    assert is_as_desired(Configuration(members("a b+4")), desired)
    assert not is_as_desired(Configuration(members("a b+4"), members("c+5")), desired)
    assert not is_as_desired(Configuration(members("a b c")), desired)
    assert said(Promote("a")) == "promote a"
    assert said(Remove("a")) == "remove a"


def test_a_remaining_member_votes_until_all_desired_voters_do() -> None:
    now = Configuration(members("a b c"))
    assert interim_voters(now, frozenset("abd"), "abcd", "d") == set("abcd")
    assert interim_voters(now, frozenset("abd"), "abd", "") == set("abd"), "it leaves the cluster"
    assert interim_voters(now, frozenset("ab"), "abc", "") == set("ab"), "no node is joining"
    (rebuilt,) = members("c")
    two = Configuration(members("a b"), (msgspec.structs.replace(rebuilt, returning=True),))
    assert interim_voters(two, frozenset("abd"), "abcd", "") == set("abcd"), "its copy may be there first"
    assert interim_voters(two, frozenset("ab"), "abc", "") == set("ab"), "no node is joining"
    assert interim_voters(now, frozenset("ab"), "abc", "", "bd") == set("abc"), "it lost its disk, and will join again"
    full = Configuration(members("a b c d e"))
    assert interim_voters(full, frozenset("abf"), "abcdef", "g") == set("abcdef"), "it may be dead for good"
    assert interim_voters(full, frozenset("abf"), "abcdef", "f") == set("abf"), "no room"


def test_transferred_leaderships_are_spread_over_eligible_nodes() -> None:
    two, one = ("b", "c"), ("c",)
    assert successors({0: two, 1: two, 2: two, 3: two}, {}) == {0: "b", 1: "c", 2: "b", 3: "c"}
    assert successors({0: two, 1: two}, {"b": 3, "c": 2}) == {0: "c", 1: "b"}
    assert successors({0: two, 1: one, 2: ()}, {}) == {1: "c", 0: "b"}
    assert successors({}, {"b": 1}) == {}


# voters | learners ("!": was promised its vote back) | desired voters | lagging | unreachable | the next change, or
# "done" if none is needed. All seven nodes should have a replica.
HOLDING = """
a b c d e |       | abcde |   |   | add f
a b c d e | f     | abcde |   |   | add g
a b c d e | f g   | abcde |   |   | done
a b c d e | f g   | abcde | f | g | done
a b c d e | f g   | abcdf |   |   | demote e
a b c d e | f g   | abcdf | g |   | demote e
a b c d e | f g   | abcdf | f |   | -
a b c d   | e f g | abcdf |   |   | promote f
a b c d   | e f g | abcdf |   | f | -
a b c d f | e g   | abcdf |   |   | done
a b c d f | e! g  | abcdf |   |   | demote e
a b c d f | e! g  | abcde | e |   | -
a b c d f | e! g  | abcde |   |   | demote f
a b c d f | e! g  | abcdg | g |   | demote e
a b c d   | e! f g | abcdf | ef | | -
a b c d   | e! f g | abcdf | e | f | -
a b c d   | e! f g | abcdf |   | f | promote e
a b c d   | e! f g | abcdf | e |   | promote f
a b c d e | f h   | abcde |   |   | remove h
a b c d h | e f g | abcde |   |   | remove h
"""


@pytest.mark.parametrize("line", HOLDING.strip().splitlines())
def test_placement_chooses_the_next_change_with_more_replicas_than_voters(line: str) -> None:
    voters, learners, desired, lagging, unreachable, expected = (part.strip() for part in line.split("|"))
    listening = tuple(
        msgspec.structs.replace(place, returning=f"{place.node}!" in learners)
        for place in members(learners.replace("!", ""))
    )
    configuration, heard = Configuration(members(voters), listening), PLACES.keys() - set(unreachable)
    everywhere = DesiredMembers(frozenset(desired), frozenset(PLACES) - set(desired))
    found = next_change(configuration, PLACES, everywhere, "a", lambda node: node not in lagging, heard)
    is_done = found is None and is_as_desired(configuration, everywhere)
    assert ("done" if is_done else said(found)) == expected
    assert found is None or not isinstance(changed(configuration, found, 50), ChangeRejection)


@pytest.mark.parametrize("desired", subsets("abcdefg", 5, 5), ids=lambda names: "".join(sorted(names)))
def test_votes_move_between_nodes_without_removing_replicas(desired: frozenset[str]) -> None:
    everywhere = DesiredMembers(desired, frozenset(PLACES) - desired)
    configuration, leader = Configuration(members("a b c d e"), members("f g")), "a"
    for index in range(10, 30):
        change = next_change(configuration, PLACES, everywhere, leader, lambda node: True, PLACES.keys())
        if change is None:
            break
        after = changed(configuration, change, index)
        assert isinstance(after, Configuration)
        assert (len(after.voters) >= 4, len(after.places)) == (True, 7)
        configuration = after
        leader = leader if leader in after.voter_names else after.voters[0].node
    assert is_as_desired(configuration, everywhere)


def test_all_nodes_hold_the_metadata_shard_and_five_vote_there() -> None:
    nodes = [NodePlace(name, zone) for name, zone in zip("abcdefg", "xxxxyyz", strict=True)]
    assert desired_members(nodes, 0, replication_factor=3) == (set("abefg"), set("cd"))
    assert desired_members(nodes, 1, replication_factor=3) == (desired_voters(nodes, 1, replication_factor=3), set())
