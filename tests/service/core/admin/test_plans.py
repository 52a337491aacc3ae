"""Plans of operations: what happens to which copies, and what is refused because too little would remain."""

import pytest

from tallymq.raftlog.node.placement import Wished
from tallymq.service.core.admin import plans
from tallymq.service.core.admin.plans import Replicas, Step, StepKind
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


def everywhere(nodes: str, shard_count: int = 2) -> dict[int, Wished]:
    return dict.fromkeys(range(shard_count), voting(nodes))


def voting(nodes: str) -> Wished:
    return Wished(frozenset(nodes))


def test_who_is_added_joins_then_gets_copies_that_count_once_they_have_caught_up() -> None:
    assert told(plans.to_reach(shards(), everywhere("abcd"), joining="d")) == [
        ("join", "d", []), ("copy", "d", [0, 1]), ("count", "d", [0, 1]),
    ]  # fmt: skip


def test_who_is_removed_hands_over_what_it_leads_before_its_copies_go() -> None:
    assert told(plans.to_reach(shards(), everywhere("ac"))) == [("hand over", "b", [1]), ("take away", "b", [0, 1])]
    assert told(plans.to_reach(shards(), everywhere("ab"))) == [("take away", "c", [0, 1])]


def test_the_new_one_has_its_copies_before_those_of_the_old_one_go() -> None:
    assert told(plans.to_reach(shards(), everywhere("acd"), joining="d")) == [
        ("join", "d", []), ("copy", "d", [0, 1]), ("count", "d", [0, 1]), ("hand over", "b", [1]),
        ("take away", "b", [0, 1]),
    ]  # fmt: skip


def test_of_one_that_lost_its_disk_the_old_copies_go_before_it_joins() -> None:
    assert told(plans.to_reach(shards(), everywhere("abc"), joining="c", emptied="c")) == [
        ("take away", "c", [0, 1]), ("join", "c", []), ("copy", "c", [0, 1]), ("count", "c", [0, 1]),
    ]  # fmt: skip


def test_undoing_needs_only_what_was_done() -> None:
    half_way = [Replicas(0, "a", frozenset("abd"), frozenset()), Replicas(1, "b", ABC, frozenset("d"))]
    assert told(plans.to_reach(half_way, everywhere("abc"))) == [
        ("copy", "c", [0]), ("count", "c", [0]), ("take away", "d", [0, 1]),
    ]  # fmt: skip
    assert told(plans.to_reach(shards(), everywhere("abc"))) == []


def test_where_each_shard_is_on_some_of_the_nodes_all_that_moves_is_named() -> None:
    assert told(plans.to_reach(shards(), {0: voting("abc"), 1: voting("bcd")}, joining="d")) == [
        ("join", "d", []), ("copy", "d", [1]), ("count", "d", [1]), ("take away", "a", [1]),
    ]  # fmt: skip
    assert told(plans.to_reach(shards(), {0: voting("abd"), 1: voting("acd")})) == [
        ("copy", "d", [0, 1]), ("count", "d", [0, 1]), ("hand over", "b", [1]), ("take away", "b", [1]),
        ("take away", "c", [0]),
    ]  # fmt: skip


def test_where_more_nodes_hold_the_metadata_than_vote_there_who_only_loses_its_vote_hands_over_at_most() -> None:
    copies = [Replicas(0, "a", FIVE, frozenset()), Replicas(1, "b", ABC, frozenset())]
    assert told(plans.to_reach(copies, {0: Wished(FIVE, frozenset("f")), 1: voting("abf")}, joining="f")) == [
        ("join", "f", []), ("copy", "f", [0]), ("copy", "f", [1]), ("count", "f", [1]), ("take away", "c", [1]),
    ]  # fmt: skip
    wished = {0: Wished(frozenset("abcdf"), frozenset("e")), 1: voting("abc")}
    assert told(plans.to_reach(copies, wished, joining="f")) == [
        ("join", "f", []), ("copy", "f", [0]), ("count", "f", [0]),
    ]  # fmt: skip
    assert told(plans.to_reach([copies[0]._replace(leader="e")], wished)) == [
        ("copy", "f", [0]), ("count", "f", [0]), ("hand over", "e", [0]),
    ]  # fmt: skip


def test_a_step_says_whose_copy_it_is_about_also_where_no_other_step_is_about_that_node() -> None:
    copies = [Replicas(0, "a", FIVE, frozenset("fg"))]
    counted, taken = plans.to_reach(copies, {0: Wished(frozenset("acdef"), frozenset("g"))})
    assert counted.text == "f becomes a voter of shard 0 once it has caught up."
    assert taken.text == "The replica of shard 0 on b is removed from the cluster and no longer updated."


def test_handing_over_to_who_leads_is_nothing() -> None:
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
def test_nobody_is_removed_whose_absence_would_stop_a_shard(
    voters: str, node: str, reachable: str, refusal: str
) -> None:
    check(lambda: plans.check_removal(node, shards(frozenset(voters)), reachable), refusal)


@pytest.mark.parametrize(
    ("voters", "node", "by", "reachable", "refusal"),
    [
        ("abc", "c", "d", "ab", ""),
        ("abc", "c", "c", "ab", ""),
        ("abc", "a", "d", "abc", ""),
        # One that lives is replaced while another is dead: four voters, of which three are heard.
        ("abc", "a", "d", "ab", ""),
        # The same under its own name would leave one of two.
        ("abc", "a", "a", "ab", "WOULD_LOSE_QUORUM"),
        ("a", "a", "d", "a", ""),
        ("a", "a", "a", "a", "LAST_COPY"),
        # Five are as many as there may be: the old one makes room first.
        ("abcde", "e", "f", "abc", ""),
        ("abcde", "a", "f", "abc", "WOULD_LOSE_QUORUM"),
        ("abcd", "d", "e", "ab", ""),
        ("abcd", "d", "e", "a", "WOULD_LOSE_QUORUM"),
        # Who is to come is no copy yet.
        ("c", "c", "d", "", "LAST_COPY"),
    ],
)
def test_nobody_is_replaced_by_a_way_that_would_stop_a_shard(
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
