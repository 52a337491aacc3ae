"""Health names a saturated node's topic, and the step that shares its load with the idle nodes."""

import pytest

from tallymq._cluster.health import examine
from tallymq._cluster.survey import Answer, Survey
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
        (survey([1] * 4), "`tallymq topic update orders --queues 48`"),
        (survey([0, 0, 2, 3]), "`tallymq topic update orders --queues 26`"),
        (survey([1] * 4 + [2, 3, 4, 5, 6]), "`tallymq topic update orders --queues 48`"),
        (survey([1] * 20, queue_count_max=102), "--queues 102`"),
        (survey([1] * 4, shard_count=4), "`tallymq shard add --total 19`"),
        (survey([1] * 4, ordered=True), "Only a new topic can"),
        (survey([1] * 4, ordered=True), "`tallymq topic create NAME --order key --spread --queues 6`"),
        (survey([1, 7], ordered=True), "`tallymq shard transfer 1 n2`, then `tallymq shard transfer 2 n1`"),
        (survey([1, 7, 2, 8, 3, 9]), "`tallymq shard transfer 1 n2`. Balancing may undo"),
        (survey(range(1, 7), ordered=True), "a few keys carry its load"),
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
