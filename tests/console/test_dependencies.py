"""The dependency map marks what is failing and what lies downstream of it, and stays bounded."""

from tallymq.proto import admin_pb2 as pb
from tallymq.service.core.admin.cluster.monitoring import ConsumerFlow, Flows, ProducerFlow
from tallymq.service.fronts.http.console.activity import Rates
from tallymq.service.fronts.http.console.dependencies import Graph
from tallymq.service.fronts.http.console.diagrams import GROUPS_MAX, diagrams
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.types import GroupOptions
from tests.support.cli.answers import no_leader, well

PRODUCED = [("shop", "orders"), ("billing", "invoices"), ("", "clicks"), ("", "logs")]
CONSUMED = [("billing", "orders"), ("stock", "orders"), ("mail", "invoices"), ("stats", "clicks")]


def graph(nodes=None, produced=PRODUCED, consumed=CONSUMED, failed=None, options=None, hidden=()):
    nodes, rates = nodes or well(), Rates()
    nodes.answers[0].report.shards = 2
    consumers = [ConsumerFlow(*pair, 600, (failed or {}).get(pair[0], 0), 0) for pair in consumed]
    rates.add(Flows("n1", [ProducerFlow(*pair, 600) for pair in produced], consumers))
    topics = [
        TopicInfo(name, 1, (int(name == "clicks"),), 0, 0, False, 0, False, False)
        for _, name in produced
        if name not in hidden
    ]
    groups = {name: (options or {}).get(name, ()) for name, _ in consumed if name not in hidden}
    return Graph(nodes, rates, topics, groups)


def downstream(found):
    return {f"{each.kind} {each.name}": each.cause.name for each in found.vertices.values() if each.cause}


def troubles(found):
    return [(each.name, *(condition.text for condition in each.conditions)) for each in found.troubled()]


def test_a_silent_producer_group_holds_up_everything_downstream_also_through_a_service():
    nodes = well()
    nodes.answers[2].report.silent_producers.append(pb.StalledGroup(group="shop", duration_ms=90_000))
    found = graph(nodes)
    assert troubles(found) == [("shop", "Answers no checks for 1m30s")]
    held_up = [
        "topic orders",
        "consumer billing",
        "consumer stock",
        "producer billing",
        "topic invoices",
        "consumer mail",
    ]
    assert downstream(found) == dict.fromkeys(held_up, "shop")
    assert [each.name for each in found.topics()] == ["orders", "invoices", "clicks", "logs"]


def test_a_failing_consumer_group_holds_up_only_what_its_service_produces():
    found = graph(failed={"billing": 600, "stock": 6})
    assert troubles(found) == [("billing", "Fails 50% of its deliveries")]
    assert downstream(found) == dict.fromkeys(["producer billing", "topic invoices", "consumer mail"], "billing")


def test_absent_consumers_lag_pauses_and_leaderless_shards_are_marked():
    nodes = well()
    no_leader(nodes)
    nodes.answers[0].report.idle_consumers.add(group="mail", duration_ms=45_000)
    for group, age_ms in (("mail", 61_000), ("billing", 59_000)):
        nodes.answers[0].report.group_lags.add(group=group, age_ms=age_ms, overdue_ms=age_ms)
    assert troubles(graph(nodes, options={"stock": [GroupOptions("orders", paused=True)]})) == [
        ("clicks", "A shard has no leader"),
        ("mail", "No consumer for 45s", "Behind by 1m1s"),
        ("stock", "Paused on orders"),
    ]


def test_a_service_that_feeds_itself_is_not_downstream_of_itself():
    found = graph(produced=[("loop", "jobs")], consumed=[("loop", "jobs")], failed={"loop": 600})
    assert downstream(found) == {"producer loop": "loop", "topic jobs": "loop"}


def test_topics_and_groups_that_the_caller_may_not_see_are_left_out():
    assert {name for _, name in graph(hidden=("invoices", "stock", "logs", "clicks")).vertices} == {
        "shop",
        "orders",
        "billing",
    }


def test_only_topics_that_share_a_group_share_a_diagram():
    drawn = diagrams(graph(consumed=[*CONSUMED, ("stock", "invoices")]).topics())
    assert [[topic.name for topic in each.columns[1]] for each in drawn] == [
        ["clicks"],
        ["invoices", "orders"],
        ["logs"],
    ]


def test_of_many_groups_the_failing_ones_and_those_searched_for_are_drawn():
    found = graph(consumed=[(f"g{number:03}", "orders") for number in range(100)], failed={"g077": 600})
    for part, expected in (("", "g077"), ("G055", "g055")):
        drawn = diagrams(found.topics(part), part)[0]
        assert (len(drawn.columns[2]), drawn.omitted) == (GROUPS_MAX, 100 - GROUPS_MAX)
        assert expected in [each.name for each in drawn.columns[2]]
