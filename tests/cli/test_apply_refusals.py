"""`tallymq apply` against a server that refuses some of its calls."""

import pytest

from tallymq.proto import admin_pb2 as pb
from tests.cli.canned import Hang, Refuse


@pytest.fixture
def apply(tallymq, server, tmp_path):
    server.will("ListTopics", pb.ListTopicsReply())
    server.will("ListGroups", pb.ListGroupsReply(groups=[pb.Group(name="reports"), pb.Group(name="shop")]))

    def run(text, *flags):
        (tmp_path / "shop.toml").write_text(f'cluster = "tests"\n{text}')
        return tallymq("apply", str(tmp_path / "shop.toml"), "-o", "json", *flags)

    return run


def test_a_departure_that_waits_for_an_upgrade_is_refused_within_the_plan(apply, server):
    server.will("GetGroup", pb.GetGroupReply(group=pb.Group(name="shop", held_topics=["clicks"])))
    server.will("LeaveTopic", Refuse("UPGRADE_UNFINISHED"))
    plan = apply("[topics.orders]\n[groups.shop]\ntopics = []", "--dry-run")
    assert plan.code == 4
    assert [step["name"] for step in plan.data["steps"]] == ["orders"]
    (refusal,) = plan.data["refusals"]
    assert refusal.startswith("group shop cannot leave clicks: ")
    assert "Keep clicks among the group's topics" in refusal


def test_a_step_that_waits_for_an_upgrade_advises_to_leave_it_out(apply, server):
    server.will("UpdateGroup", Refuse("UPGRADE_UNFINISHED"))
    assert "Leave this change out" in apply("[groups.billing]").error["hint"]


@pytest.mark.long
def test_groups_that_cannot_be_read_in_time_are_counted_and_fail_no_run(apply, server):
    server.will("GetGroup", Hang())
    done = apply("", "--timeout", "1s")
    assert done.code == 0
    (warning,) = done.data["warnings"]
    assert "leaves out 2 groups" in warning
    assert {request.name for request in server.asked["GetGroup"]} == {"reports"}


def test_a_group_that_was_deleted_meanwhile_is_no_warning(apply, server):
    server.will("GetGroup", Refuse("UNKNOWN_GROUP"))
    assert apply("").data["warnings"] == []


def test_start_at_does_not_move_a_group_that_has_started_since_the_plan(apply, server):
    held = pb.Group(name="shop", held_topics=["clicks"])
    started = pb.Group(name="shop", held_topics=["clicks"], queues=[{"topic": "clicks"}])
    server.will("GetGroup", pb.GetGroupReply(group=held), pb.GetGroupReply(group=started))
    refused = apply('[groups.shop.topics.clicks]\nstart-at = "latest"\n[groups.reports]')
    assert "since the plan" in refused.error["message"]
    assert "ResetGroup" not in server.asked
