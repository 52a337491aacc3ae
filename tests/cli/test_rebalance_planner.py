"""What `tallymq cluster rebalance` plans for a cluster and its traffic."""

from collections import Counter
from dataclasses import replace
from random import Random
from types import SimpleNamespace

import pytest

from tallymq.cli.rebalance.leaders import place_leaders
from tallymq.cli.rebalance.model import ClusterLoad, Shard, TopicLoad
from tallymq.cli.rebalance.planner import GOAL, limitations, make_plan
from tallymq.cli.rebalance.reading import is_skewed
from tallymq.proto.broker_logic.layout import grown_shards
from tallymq.raftlog.node.placement import NodePlace
from tallymq.raftlog.node.rebalancing import rebalance
from tallymq.service.controllers.balancing import transfer_target
from tallymq.txn.model.types import NO_OPTIONS

CLICKS = TopicLoad("clicks", (1,) * 4, 1_000)
ORDERS = TopicLoad("orders", (2,) * 4, 1_000, obstacle="it is ordered by key", ordered_by_key=True)


def grown_to(node_count, *topics, shard_count=4, factor=3, zones=""):
    """A cluster that began with three nodes and four shards, with its replicas where the server puts them."""
    nodes = tuple(f"n{number}" for number in range(1, node_count + 1))
    zone_of = dict(zip(nodes, zones or [""] * node_count, strict=True))
    places = [NodePlace(node, zone) for node, zone in zone_of.items()]
    voters = rebalance([nodes[:3]] * 3, places, factor)
    voters = rebalance(voters + [()] * (shard_count - 4), places, factor)
    shards = [Shard(sorted(each)[at % len(each)], tuple(sorted(each))) for at, each in enumerate(voters)]
    return ClusterLoad(nodes, (Shard("n1", nodes[:5]), *shards), factor, topics, zones=zone_of)


def notes_for(cluster):
    return " ".join(limitations(make_plan(cluster).after))


@pytest.mark.parametrize("nodes", [3, 4, 6, 9, 32])
def test_a_topic_without_keys_comes_to_load_all_nodes(nodes):
    plan = make_plan(grown_to(nodes, CLICKS))
    assert plan.before.overloaded(0.8)
    assert plan.after.overloaded(0.2) == []
    assert list(limitations(plan.after)) == []


def test_an_idle_cluster_gets_no_shards():
    assert make_plan(grown_to(9)).is_empty
    assert "too little traffic" in notes_for(grown_to(9))


@pytest.mark.parametrize("nodes", [4, 5, 9])
def test_a_cluster_whose_topics_are_ordered_by_key_gets_no_shards(nodes):
    cluster = grown_to(nodes, replace(ORDERS, queue_shards=(1, 2, 3)))
    assert len(make_plan(cluster).after.shards) == 4


def test_empty_shards_do_not_keep_two_busy_ones_on_one_node():
    cluster = grown_to(3, replace(ORDERS, queue_shards=(1, 2, 3)), shard_count=16)
    cluster = cluster.with_leaders({1: "n1", 2: "n1", 3: "n2"} | dict.fromkeys(range(4, 16), "n3"))
    assert list(make_plan(cluster).transfers.values()) == ["n3"]


def test_a_shard_counts_although_its_queues_have_no_traffic():
    cluster = grown_to(3).with_leaders(dict.fromkeys(range(4), "n1"))
    plan = make_plan(replace(cluster, existing_queue_shards=frozenset({1, 2, 3})))
    assert sorted(plan.transfers.values()) == ["n2", "n3"]


def test_a_topic_is_spread_over_empty_shards_that_one_node_leads():
    cluster = grown_to(3, CLICKS).with_leaders(dict.fromkeys(range(4), "n1"))
    assert make_plan(cluster).after.overloaded(0.2) == []


@pytest.mark.parametrize("topics", [(), (CLICKS,)])
def test_no_shards_are_added_where_the_present_ones_suffice(topics):
    plan = make_plan(grown_to(6, *topics, shard_count=13))
    assert len(plan.after.shards) == 13
    assert plan.after.overloaded(0.2) == []


def test_shards_are_added_if_the_nodes_cannot_share_the_present_ones_evenly():
    plan = make_plan(grown_to(6, CLICKS, shard_count=8))
    assert len(plan.after.shards) == 19
    assert plan.after.overloaded(0.2) == []


def test_a_single_node_is_left_alone():
    assert make_plan(grown_to(1, CLICKS)).is_empty


def test_no_queues_are_added_where_leaders_suffice():
    cluster = grown_to(3, replace(CLICKS, queue_shards=(1, 4, 7)), shard_count=10)
    plan = make_plan(cluster)
    assert plan.grown_topics == []
    assert {plan.after.shards[number].leader for number in (1, 4, 7)} == {"n1", "n2", "n3"}


def test_a_small_topic_is_not_spread_onto_the_busiest_node():
    assert make_plan(grown_to(3, ORDERS, replace(CLICKS, rate=100))).is_empty


@pytest.mark.parametrize(
    ("cluster", "note"),
    [
        (grown_to(9, ORDERS), "orders gets no queues, because it is ordered by key. Only a new topic"),
        (grown_to(9, ORDERS), "Run `tallymq shard add --total 10`, and then `tallymq topic create NAME --order key"),
        (grown_to(9, ORDERS, shard_count=10), "Run `tallymq topic create NAME --order key --spread --queues 9`"),
        (grown_to(9, replace(ORDERS, queue_weights=(9, 0, 0, 1))), "A few of its queues carry"),
        (grown_to(9, replace(CLICKS, obstacle="of its senders", has_unused_queues=True)), "They need a new topic"),
        (grown_to(3, replace(CLICKS, obstacle="it has keys")), "`tallymq topic update clicks --queues 12`"),
        (grown_to(3, replace(CLICKS, is_busy=False)), "too little traffic"),
        (grown_to(9, ORDERS, replace(CLICKS, is_busy=False)), "each topic is too quiet"),
        (grown_to(5, CLICKS, factor=5), "`tallymq shard set-replication-factor 3`"),
        (replace(grown_to(4, CLICKS), drained=frozenset({"n4"})), "`tallymq node undrain n4`"),
    ],
)
def test_the_plan_names_what_it_cannot_help(cluster, note):
    assert note in notes_for(cluster)


def test_a_node_that_is_alone_in_its_zone_is_not_blamed_on_quiet_topics():
    notes = notes_for(grown_to(5, CLICKS, shard_count=16, zones="abcab"))
    assert "The share of n3 stays high. Its zone has fewer nodes" in notes
    assert "too quiet" not in notes


@pytest.mark.parametrize("zones", ["abca", "abcab", "abcaab", "abcdabcd"])
def test_the_plan_promises_the_share_that_the_zones_allow(zones):
    plan = make_plan(grown_to(len(zones), replace(CLICKS, queue_shards=(1, 2, 3)), ORDERS, zones=zones))
    placed = grown_to(len(zones), *plan.after.topics, shard_count=len(plan.after.shards), zones=zones)
    reached = placed.with_leaders(place_leaders(placed, GOAL))
    assert all(len({plan.after.zones[node] for node in shard.voters}) == 3 for shard in plan.after.shards[1:])
    assert max(plan.after.shares.values()) == pytest.approx(max(reached.shares.values()), abs=0.02)


def test_no_shards_are_added_that_would_stay_empty_and_help_no_node():
    cluster = grown_to(5, replace(ORDERS, queue_shards=(1, 2, 3)), shard_count=7, zones="abcab")
    plan = make_plan(cluster)
    assert plan.after.overloaded(0.2)
    assert len(plan.after.shards) == 7


def test_only_a_difference_beyond_chance_counts_as_skew():
    assert not is_skewed([20, 31, 18, 29])
    assert not is_skewed([0, 0])
    assert is_skewed([80, 6, 7, 5])


def random_cluster(random):
    shard_count = random.choice([4, 4, 13, 30])
    topics = [
        TopicLoad(
            f"topic-{number}",
            tuple(random.choices(range(4), k=random.randint(2, 8))),
            10 ** random.uniform(1, 4),
            obstacle=random.choice(["", "it has keys"]),
        )
        for number in range(random.randint(1, 6))
    ]
    cluster = grown_to(random.randint(3, 10), *topics, shard_count=shard_count, factor=random.choice([3, 3, 5]))
    drained = frozenset(random.sample(cluster.nodes[1:], random.randint(0, 1)))
    leaders = {at: random.choice(sorted(set(shard.voters) - drained)) for at, shard in enumerate(cluster.shards)}
    return replace(cluster.with_leaders(leaders), drained=drained)


@pytest.fixture(scope="module")
def plans():
    return [make_plan(random_cluster(Random(seed))) for seed in range(60)]


def test_a_second_plan_is_empty_although_the_rates_vary(plans):
    random = Random(0)
    for plan in plans:
        topics = tuple(replace(each, rate=each.rate * random.uniform(0.97, 1.03)) for each in plan.after.topics)
        assert make_plan(replace(plan.after, topics=topics)).is_empty


def test_every_added_shard_gets_a_queue(plans):
    assert any(len(plan.after.shards) > len(plan.before.shards) for plan in plans)
    for plan in plans:
        used = {number for topic in plan.after.topics for number in topic.queue_shards}
        assert used.issuperset(range(len(plan.before.shards), len(plan.after.shards)))


def test_only_topics_without_an_obstacle_grow_and_as_the_server_grows_them(plans):
    assert any(plan.grown_topics for plan in plans)
    for plan in plans:
        for old, new in plan.grown_topics:
            stored = SimpleNamespace(queue_shards=old.queue_shards, ordered_by_key=False, options=NO_OPTIONS)
            placed = grown_shards(stored, len(new.queue_shards), range(1, len(plan.after.shards)))
            assert not old.obstacle
            assert Counter(placed) == Counter(new.queue_shards)


@pytest.mark.parametrize("first_balanced_shard", [0, 1])
def test_the_nodes_own_balancer_keeps_the_planned_leaders(plans, first_balanced_shard):
    for plan in plans:
        shards = {number: plan.after.shards[number] for number in plan.after.queue_shards}
        leading = Counter(shard.leader for number, shard in shards.items() if number >= first_balanced_shard)
        shards.pop(0, None)
        for shard in shards.values():
            eligible = set(shard.voters) - plan.after.drained
            assert shard.leader in eligible
            assert transfer_target(eligible, leading, shard.leader) == ""
