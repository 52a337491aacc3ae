"""The plans of membership operations, and the checks that keep every shard's quorum."""

import pytest

from tallymq.raftlog.node.placement import DesiredMembers
from tallymq.service.core.admin.cluster import plans
from tallymq.service.core.admin.cluster.plans import Replicas, Step, StepKind
from tallymq.service.core.errors import Refused

ABC, FIVE = frozenset("abc"), frozenset("abcde")
NAMES = {
    StepKind.JOIN: "join",
    StepKind.ADD_LEARNER: "copy",
    StepKind.PROMOTE: "count",
    StepKind.TRANSFER_LEADERSHIP: "hand over",
    StepKind.REMOVE_REPLICA: "take away",
}


def shards(voters: frozenset[str] = ABC, learners: frozenset[str] = frozenset()) -> list[Replicas]:
    return [Replicas(0, "a", voters, learners), Replicas(1, "b", voters, learners)]


def told(steps: list[Step]) -> list[tuple[str, str, list[int]]]:
    assert all(0 < len(step.text.encode()) <= 1_024 and step.text.endswith(".") for step in steps)
    return [(NAMES[step.kind], step.node, list(step.shards)) for step in steps]


def everywhere(nodes: str, shard_count: int = 2) -> dict[int, DesiredMembers]:
    return dict.fromkeys(range(shard_count), voting(nodes))


def voting(nodes: str) -> DesiredMembers:
    return DesiredMembers(frozenset(nodes))


def test_an_added_node_joins_gets_replicas_and_is_promoted() -> None:
    assert told(plans.to_reach(shards(), everywhere("abcd"), joining="d")) == [
        ("join", "d", []), ("copy", "d", [0, 1]), ("count", "d", [0, 1]),
    ]  # fmt: skip


def test_a_removed_node_transfers_leadership_before_losing_its_replicas() -> None:
    assert told(plans.to_reach(shards(), everywhere("ac"))) == [("hand over", "b", [1]), ("take away", "b", [0, 1])]
    assert told(plans.to_reach(shards(), everywhere("ab"))) == [("take away", "c", [0, 1])]


def test_a_replacement_gets_its_replicas_before_the_old_ones_are_removed() -> None:
    assert told(plans.to_reach(shards(), everywhere("acd"), joining="d")) == [
        ("join", "d", []), ("copy", "d", [0, 1]), ("count", "d", [0, 1]), ("hand over", "b", [1]),
        ("take away", "b", [0, 1]),
    ]  # fmt: skip


def test_old_replicas_of_a_lost_disk_are_removed_before_the_node_rejoins() -> None:
    assert told(plans.to_reach(shards(), everywhere("abc"), joining="c", emptied="c")) == [
        ("take away", "c", [0, 1]), ("join", "c", []), ("copy", "c", [0, 1]), ("count", "c", [0, 1]),
    ]  # fmt: skip


def test_undoing_needs_only_what_was_done() -> None:
    half_way = [Replicas(0, "a", frozenset("abd"), frozenset()), Replicas(1, "b", ABC, frozenset("d"))]
    assert told(plans.to_reach(half_way, everywhere("abc"))) == [
        ("copy", "c", [0]), ("count", "c", [0]), ("take away", "d", [0, 1]),
    ]  # fmt: skip
    assert told(plans.to_reach(shards(), everywhere("abc"))) == []


def test_a_plan_names_every_replica_that_moves() -> None:
    assert told(plans.to_reach(shards(), {0: voting("abc"), 1: voting("bcd")}, joining="d")) == [
        ("join", "d", []), ("copy", "d", [1]), ("count", "d", [1]), ("take away", "a", [1]),
    ]  # fmt: skip
    assert told(plans.to_reach(shards(), {0: voting("abd"), 1: voting("acd")})) == [
        ("copy", "d", [0, 1]), ("count", "d", [0, 1]), ("hand over", "b", [1]), ("take away", "b", [1]),
        ("take away", "c", [0]),
    ]  # fmt: skip


def test_a_demoted_metadata_voter_at_most_transfers_leadership() -> None:
    copies = [Replicas(0, "a", FIVE, frozenset()), Replicas(1, "b", ABC, frozenset())]
    assert told(plans.to_reach(copies, {0: DesiredMembers(FIVE, frozenset("f")), 1: voting("abf")}, joining="f")) == [
        ("join", "f", []), ("copy", "f", [0]), ("copy", "f", [1]), ("count", "f", [1]), ("take away", "c", [1]),
    ]  # fmt: skip
    wished = {0: DesiredMembers(frozenset("abcdf"), frozenset("e")), 1: voting("abc")}
    assert told(plans.to_reach(copies, wished, joining="f")) == [
        ("join", "f", []), ("copy", "f", [0]), ("count", "f", [0]),
    ]  # fmt: skip
    assert told(plans.to_reach([copies[0]._replace(leader="e")], wished)) == [
        ("copy", "f", [0]), ("count", "f", [0]), ("hand over", "e", [0]),
    ]  # fmt: skip


def test_every_step_names_its_node() -> None:
    copies = [Replicas(0, "a", FIVE, frozenset("fg"))]
    counted, taken = plans.to_reach(copies, {0: DesiredMembers(frozenset("acdef"), frozenset("g"))})
    assert "f" in counted.text.split()
    assert "b" in taken.text.split()


def test_a_transfer_to_the_leader_has_no_steps() -> None:
    assert told(plans.to_transfer("b", shards()[0])) == [("hand over", "b", [0])]
    assert told(plans.to_transfer("a", shards()[0])) == []


def test_a_sentence_does_not_name_thousands_of_shards() -> None:
    many = [Replicas(number, "a", ABC, frozenset()) for number in range(4_096)]
    (step,) = plans.to_reach(many, everywhere("ac", len(many)))
    assert "4096 shards" in step.text
    assert len(step.shards) == 4_096


@pytest.mark.parametrize(
    ("voters", "node", "reachable", "refusal"),
    [
        ("abc", "c", "ab", ""),
        ("abc", "c", "abc", ""),
        ("abc", "b", "ab", "WOULD_LOSE_QUORUM"),
        ("abcd", "d", "ab", ""),
        ("abcd", "a", "ab", "WOULD_LOSE_QUORUM"),
        ("abcde", "e", "abe", "WOULD_LOSE_QUORUM"),
        ("abcde", "e", "abc", ""),
        ("ab", "b", "a", ""),
        ("ab", "a", "a", "LAST_COPY"),
        ("abc", "a", "a", "LAST_COPY"),
        ("a", "a", "a", "LAST_COPY"),
        ("abc", "d", "a", ""),
    ],
)
def test_a_removal_that_would_stop_a_shard_is_rejected(voters: str, node: str, reachable: str, refusal: str) -> None:
    check(lambda: plans.check_removal(node, shards(frozenset(voters)), reachable), refusal)


@pytest.mark.parametrize(
    ("voters", "node", "by", "reachable", "refusal"),
    [
        ("abc", "c", "d", "ab", ""),
        ("abc", "c", "c", "ab", ""),
        ("abc", "a", "d", "abc", ""),
        # A live node is replaced while another is dead: three of the four voters are reachable.
        ("abc", "a", "d", "ab", ""),
        # Replacing it under its own name would leave one live voter of two.
        ("abc", "a", "a", "ab", "WOULD_LOSE_QUORUM"),
        ("a", "a", "d", "a", ""),
        ("a", "a", "a", "a", "LAST_COPY"),
        # Five voters is the limit, so the old node leaves first.
        ("abcde", "e", "f", "abc", ""),
        ("abcde", "a", "f", "abc", "WOULD_LOSE_QUORUM"),
        ("abcd", "d", "e", "ab", ""),
        ("abcd", "d", "e", "a", "WOULD_LOSE_QUORUM"),
        # The incoming node does not count as a replica yet.
        ("c", "c", "d", "", "LAST_COPY"),
    ],
)
def test_a_replacement_that_would_stop_a_shard_is_rejected(
    voters: str, node: str, by: str, reachable: str, refusal: str
) -> None:
    check(lambda: plans.check_replacement(node, by, shards(frozenset(voters)), reachable), refusal)


def check(plan, refusal: str) -> None:
    if not refusal:
        plan()
        return
    with pytest.raises(Refused) as caught:
        plan()
    assert caught.value.name == refusal
