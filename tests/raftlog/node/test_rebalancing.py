"""Replicas end up even and in different zones, and few of them move."""

from collections import Counter
from hashlib import sha256
from itertools import combinations
from random import Random

import pytest

from tallymq.raftlog.membership import NODES_MAX
from tallymq.raftlog.node.placement import NodePlace, desired_voters
from tallymq.raftlog.node.rebalancing import rebalance


def places(count, zones=1):
    return [NodePlace(f"node-{number}", f"zone-{number % zones}") for number in range(count)]


def copies(before, after):
    """Count the replicas that each node has to receive."""
    return Counter(node for old, new in zip(before, after, strict=True) for node in new - set(old))


def unevenness(table, nodes):
    held = [sum(node.name in voters for voters in table) for node in nodes]
    return max(held) - min(held)


def test_an_added_node_gets_its_share_and_nothing_else_moves():
    table = rebalance([()] * 96, places(3), 3)
    for count in range(4, NODES_MAX + 1):
        before, table = table, rebalance(table, places(count), 3)
        assert copies(before, table) == {f"node-{count - 1}": 96 * 3 // count}
        assert unevenness(table, places(count)) <= 1


def test_only_the_replicas_of_a_removed_node_are_copied():
    before = rebalance(rebalance([()] * 48, places(3), 3), places(9), 3)
    after = rebalance(before, places(8), 3)
    assert copies(before, after).total() == 16
    assert unevenness(after, places(8)) == 0


def test_the_team_of_a_removed_node_gets_its_share_from_other_teams():
    before = rebalance([()] * 48, places(9), 3)
    after = rebalance(before, places(8), 3)
    # The two others of the team hold all 16 lost shards already, and each is due two more replicas.
    assert copies(before, after).total() == 16 + 2 * 2
    assert unevenness(after, places(8)) == 0


def test_a_replacement_takes_over_the_replicas_of_its_predecessor():
    before = rebalance([()] * 12, places(6), 3)
    assert copies(before, rebalance(before, places(7)[1:], 3)) == {"node-6": 6}


def test_added_shards_and_a_lower_replication_factor_copy_nothing():
    everywhere = rebalance([()] * 11, places(5), 5)
    fewer = rebalance(everywhere, places(5), 3)
    more = rebalance([*fewer, *[()] * 9], places(5), 3)
    assert more[:11] == fewer
    assert {len(voters) for voters in more} == {3}
    assert (unevenness(fewer, places(5)), unevenness(more, places(5))) == (1, 0)


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("seed", range(5))
def test_any_change_keeps_zones_apart_and_each_zone_even(seed):
    random, table = Random(seed), [()] * 20
    for _ in range(10):
        nodes, factor = random.sample(places(12, random.randint(1, 4)), random.randint(1, 12)), random.randint(3, 5)
        before, table = table, rebalance(table, nodes, factor)
        assert table == rebalance(before, nodes[::-1], factor) == rebalance(table, nodes, factor)
        zones = {node.zone for node in nodes}
        for voters in table:
            assert len(voters) == min(factor, len(nodes))
            assert len({node.zone for node in nodes if node.name in voters}) == min(factor, len(zones))
        for zone in zones:
            assert unevenness(table, [node for node in nodes if node.zone == zone]) <= 1


@pytest.mark.parametrize("zones", [1, 3])
def test_shards_that_are_added_after_a_growth_join_its_teams_and_move_nothing(zones):
    nodes, table = places(9, zones), [()] * 3
    for count in range(3, 10):
        table = rebalance(table, nodes[:count], 3)
    more = rebalance([*table, *[()] * 24], nodes, 3)
    assert more[:3] == table
    assert Counter(more) == dict.fromkeys(table, 9)


@pytest.mark.parametrize("count", [7, 9, 15, 32])
def test_added_shards_stay_even_and_leave_each_node_few_partners(count):
    nodes = places(count)
    first = [desired_voters(nodes, shard, 3) for shard in (1, 2, 3)]
    table = rebalance([*first, *[()] * (3 * count - 3)], nodes, 3)
    assert table[:3] == first
    assert unevenness(table, nodes) == 0
    pairs = {pair for voters in table for pair in combinations(sorted(voters), 2)}
    assert len(pairs) <= 2.5 * count


def test_existing_shards_move_as_in_the_releases():
    """Nodes of different versions must derive the same placement. The digest is of the results of 0.5.0."""
    random, results = Random(1), []
    table = [desired_voters(places(6), shard, 3) for shard in range(1, 20)]
    for _ in range(20):
        nodes = random.sample(places(12, random.randint(1, 4)), random.randint(3, 12))
        table = rebalance(table, nodes, random.randint(3, 5))
        results.append([sorted(voters) for voters in table])
    assert sha256(repr(results).encode()).hexdigest()[:16] == "909a39645efb54b5"
