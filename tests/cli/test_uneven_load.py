"""Health names a saturated node's topic, and the step that shares its load with the idle nodes."""

import pytest

from tallymq._shared.cluster.health import examine
from tallymq._shared.cluster.survey import Answer, Survey
from tallymq.proto import admin_pb2 as admin

TEAMS = (("n1", "n2", "n3"), ("n4", "n5", "n6"))


def survey(queue_shards, *, ordered=False, shard_count=13, others_percent=10, queue_count_max=1024):
    """Six nodes in two teams. n1 is saturated, and leads shards 0, 1 and 7; n2 leads 2 and 8, and so on."""
    names = [name for team in TEAMS for name in team]
    answers = [Answer(name, f"{name}:7070", report=admin.NodeReport(shards=shard_count), shards=[]) for name in names]
    for number in range(shard_count):
        leader = names[(number - 1) % 6] if number else "n1"
        voters = next(team for team in TEAMS if leader in team)
        status = admin.ShardStatus(shard=number, leader=leader, health="ok")
        for answer in answers:
            if answer.node in voters:
                answer.shards.append(admin.ShardReport(status=status, leads=answer.node == leader, voters=voters))
    for answer in answers:
        answer.report.load.busy_percent = others_percent
    answers[0].report.load.busy_percent = 90
    answers[0].report.load.busy_topics.add(
        topic="orders", ordered_by_key=ordered, queue_shards=queue_shards, queue_count_max=queue_count_max
    )
    return Survey("tally", answers, [], {name: admin.NodeStatus(node=name) for name in names})


def findings(cluster_view):
    return [each for each in examine(cluster_view, {}, 0).findings if each.check == "load"]


@pytest.mark.parametrize(
    ("cluster_view", "advice"),
    [
        (survey([1] * 4), "`tallymq cluster rebalance`, which gives it queues"),
        (survey([1] * 4 + [2, 3, 4, 5, 6]), "`tallymq cluster rebalance`, which gives it queues"),
        (survey([1] * 102, queue_count_max=102), "`tallymq topic create NAME --spread --queues 6`"),
        (survey([1] * 4, ordered=True), "Only a new topic can"),
        (survey([1] * 4, ordered=True), "`tallymq topic create NAME --order key --spread --queues 6`"),
        (survey([1, 7], ordered=True), "`tallymq cluster rebalance`, which places leaders"),
        (survey(range(1, 7), ordered=True), "a few keys carry its load"),
        (survey(range(1, 7)), "Some senders use only the shards that a topic was created with"),
    ],
)
def test_the_notice_gives_the_step_that_helps(cluster_view, advice):
    (notice,) = findings(cluster_view)
    assert (notice.severity, notice.subject) == ("notice", "n1")
    assert "90% of its core for a minute, while n2 has used 10%. Its busiest topic is orders." in notice.message
    assert advice in notice.action


def test_there_is_no_notice_unless_a_node_that_may_lead_is_known_to_idle():
    busy, drained, unknown = survey([1], others_percent=50), survey([1]), survey([1])
    for status in drained.addresses.values():
        status.drained = status.node != "n1"
    for answer in unknown.answers[1:]:
        answer.report.ClearField("load")
    assert findings(busy) == findings(drained) == findings(unknown) == []


def test_there_is_no_notice_once_the_node_has_given_the_topic_away():
    assert findings(survey([2, 3], ordered=True)) == []


def test_too_few_shards_for_the_nodes_are_noticed_before_a_node_is_saturated():
    (notice,) = findings(survey([1], shard_count=4, others_percent=50))
    assert notice.severity == "notice"
    assert "At most 3 of the 6 nodes" in notice.message
    assert "`tallymq cluster rebalance`" in notice.action
    assert "`tallymq shard add --total 7`" in notice.action
