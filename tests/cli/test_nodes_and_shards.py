"""`tallymq node`, `tallymq shard` and `tallymq cluster health` against real nodes, of which one is stopped."""

from collections.abc import Iterator

import pytest

from tallymq._shared.cluster.health import CHECKS
from tallymq.cli.shard import copy_items, shard_item
from tests.support.cli.answers import well
from tests.support.cli.outcome import Outcome, Tallymq
from tests.support.nodes import Cluster
from tests.support.ports import free_port
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long

NAMES = ["node-1", "node-2", "node-3"]
# Long timeouts, so that only the tests move leadership, even on a busy machine.
SETTINGS = {"free_bytes_min": 1, "election_ms_min": 3_000, "election_ms_max": 4_000}


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster.create(tmp_path_factory.mktemp("three"), node_count=3, settings=SETTINGS) as made:
        made.start()
        yield made


@pytest.fixture
def program(bare_cli: Tallymq, three: Cluster) -> Tallymq:
    """Runs the CLI with one node's address and JSON output."""
    return lambda *words: bare_cli("--server", three.nodes[0].client_address, "--timeout", "60s", "-o", "json", *words)


def healthy(program: Tallymq) -> Outcome:
    """Return the health report once it is healthy. Links and followers need a moment after startup."""
    outcomes: list[Outcome] = []

    def look() -> Outcome | None:
        outcomes.append(program("cluster", "health"))
        return outcomes[-1] if outcomes[-1].code == 0 else None

    try:
        return wait_for("a healthy cluster", look, 90)
    except TimeoutError:
        raise AssertionError(outcomes[-1].out + outcomes[-1].err) from None


def test_given_one_node_it_queries_all_of_them(program: Tallymq, three: Cluster) -> None:
    healthy(program)
    nodes = program("node", "list").data
    assert [node["node"] for node in nodes] == NAMES
    assert [node["client_address"] for node in nodes] == [node.client_address for node in three.nodes]
    assert all(node["answers"] and node["seen_by"] == sorted({*NAMES} - {node["node"]}) for node in nodes)
    assert sum(node["shards_led"] for node in nodes) == 4
    for node in nodes:
        (certificate,) = node["certificates"]
        assert certificate["shown_to"] == "peers"
        assert abs(node["clock_ahead_ms"]) <= node["clock_error_ms"] + 50
    shown = program("node", "show", "node-2").data
    assert shown.keys() == nodes[1].keys()
    assert (shown["node"], shown["refusal"], shown["connected_nodes"]) == ("node-2", None, ["node-1", "node-3"])


def test_the_shard_list_merges_the_reports_of_all_nodes(program: Tallymq, three: Cluster) -> None:
    healthy(program)
    leaders = three.leaders()
    shards = program("shard", "list").data
    assert {shard["shard"]: shard["leader"] for shard in shards} == leaders
    assert all(shard["voters"] == NAMES and shard["learners"] == [] and shard["health"] == "ok" for shard in shards)
    shown = program("shard", "show", "2").data
    assert [copy["node"] for copy in shown["copies"]] == NAMES
    for copy in shown["copies"]:
        assert (copy["leads"], copy["takes_for_leader"]) == (copy["node"] == leaders[2], leaders[2])
        assert copy["answers"]
        assert copy["behind_entries"] <= 10
    text = program("shard", "show", "2", "-o", "table").out
    assert text.startswith("SHARD:            2\n")
    assert "NODE    ANSWERS  LEADS" in text


def test_a_replica_unknown_to_a_new_leader_is_not_shown_as_a_whole_log_behind() -> None:
    whole = well()
    whole.answers[0].shards[1].peers[0].behind_entries = 7
    assert shard_item(1, whole)["behind_entries_max"] == 7
    silent = whole.answers[0].shards[1].peers[1]
    silent.synced_index, silent.behind_entries = 0, 5_000
    assert shard_item(1, whole)["behind_entries_max"] is None
    assert [copy["behind_entries"] for copy in copy_items(1, whole)] == [0, 7, None]


def test_a_shard_transfer_is_sent_to_its_leader(program: Tallymq, three: Cluster) -> None:
    healthy(program)
    before = three.leaders()[2]
    follower = next(name for name in NAMES if name != before)
    planned = program("shard", "transfer", "2", follower, "--dry-run")
    assert (planned.code, planned.data["leader"]) == (0, before)
    assert [(step["kind"], step["node"], step["shards"]) for step in planned.data["steps"]] == [
        ("hand_over", follower, [2])
    ]
    assert three.leaders()[2] == before
    done = program("shard", "transfer", "2", follower, "--yes")
    assert (done.code, done.data["leader"]) == (0, follower), done.err
    wait_for("it to lead by its own word", lambda: program("shard", "show", "2").data["leader"] == follower)
    again = program("shard", "transfer", "2", follower, "--yes")
    assert (again.code, again.data) == (0, {"shard": 2, "leader": follower, "steps": []})
    stranger = program("shard", "transfer", "2", "node-9", "--yes")
    assert (stranger.code, stranger.error["name"]) == (4, "NOT_A_VOTER")


def test_what_does_not_exist_is_not_found(program: Tallymq) -> None:
    for words, name in ((("node", "show", "node-9"), "UNKNOWN_NODE"), (("shard", "show", "4"), "UNKNOWN_SHARD")):
        missing = program(*words)
        assert (missing.code, missing.error["name"]) == (3, name)


def test_one_of_three_nodes_may_stop_but_not_two(program: Tallymq) -> None:
    allowed = wait_for("consent", lambda: (ran := program("node", "ok-to-stop", "node-2")).code == 0 and ran)
    assert allowed.data == {"ok": True, "nodes": ["node-2"], "reasons": [], "warnings": []}
    refused = program("node", "ok-to-stop", "node-3", "node-2")
    assert (refused.code, refused.data["ok"], refused.data["nodes"]) == (1, False, ["node-2", "node-3"])
    assert refused.data["reasons"][0].keys() == {"check", "severity", "subject", "message", "action"}
    assert program("node", "ok-to-stop", "node-9").code == 3


def test_three_healthy_nodes_report_no_problem(program: Tallymq) -> None:
    data = healthy(program).data
    assert data["checks"] == dict.fromkeys(CHECKS, "ok") | {"certificates": "notice"}
    (notice,) = data["findings"]
    assert notice["message"].startswith("No node can sign certificates")
    assert (data["healthy"], data["may_sleep"], data["spare_nodes"]) == (True, True, 1)
    assert (data["nodes"], data["nodes_answering"], data["shards"], data["shards_led"]) == (3, 3, 4, 4)


def test_a_dry_run_of_set_zone_warns_and_changes_nothing(program: Tallymq) -> None:
    healthy(program)
    wait_for("the registry", lambda: all(node["stage"] for node in program("node", "list").data))
    planned = program("node", "set-zone", "node-1 = a", "--dry-run")
    assert "No zone is set for node-2, node-3" in planned.data["warnings"][0]
    assert program("node", "show", "node-1").data["zone"] is None


def test_plans_show_changed_new_and_missing_zones(program: Tallymq) -> None:
    healthy(program)
    wait_for("the registry", lambda: all(node["stage"] for node in program("node", "list").data))
    try:
        assert program("node", "set-zone", "node-1=a,node-2=b", "--yes").code == 0
        wait_for("the zone", lambda: program("node", "show", "node-2").data["zone"] == "b")
        planned = program("node", "set-zone", "node-1=a,", "node-2=A,node-3=b", "--dry-run")
        assert planned.err.splitlines()[:4] == [
            "The zone of node-1 stays a.",
            "The zone of node-2 changes from b to A.",
            "The zone of node-3 changes from (none) to b.",
            "Zone A is new. The present zones are: a, b.",
        ]
        assert "No zone is set for node-3" in program("cluster", "rebalance", "--dry-run").data["notes"][0]
    finally:
        program("node", "set-zone", "node-1=", "node-2=", "--yes")


@pytest.mark.parametrize(
    ("pairs", "error"),
    [("node-1 a", "is not NAME=ZONE"), ("node-1=a;node-2=b", "is not NAME=ZONE"), ("node-1=a node-1=b", "two zones")],
)
def test_set_zone_names_a_wrong_argument(program: Tallymq, pairs: str, error: str) -> None:
    refused = program("node", "set-zone", *pairs.split())
    assert refused.code == 2
    assert error in refused.err


def test_no_reachable_node_has_its_own_exit_code(bare_cli: Tallymq) -> None:
    for words in (("cluster", "health"), ("node", "list"), ("shard", "list")):
        nobody = bare_cli("--server", f"127.0.0.1:{free_port()}", "-o", "json", *words)
        assert (nobody.code, nobody.error["name"], nobody.out) == (5, "UNAVAILABLE", "")


def test_a_stopped_node_is_reported_with_no_failure_tolerance_left(program: Tallymq, three: Cluster) -> None:
    healthy(program)
    victim = three.nodes[2]
    victim.stop()
    try:
        three.wait_leaders()
        ill = program("cluster", "health")
        assert (ill.code, ill.data["healthy"], ill.data["may_sleep"], ill.data["spare_nodes"]) == (1, False, False, 0)
        assert (ill.data["checks"]["nodes"], ill.data["checks"]["quorum"]) == ("problem", "problem")
        (silent,) = [finding for finding in ill.data["findings"] if finding["check"] == "nodes"]
        assert silent["subject"] == "node-3"
        assert silent["message"].startswith("node-3 does not answer: ")
        text = program("cluster", "health", "-o", "table")
        assert (text.code, text.out.splitlines()[0].split()) == (1, ["HEALTHY:", "no"])
        assert f"problem: {silent['message']} {silent['action']}" in text.out.splitlines()
        another_name = victim.client_address.replace("127.0.0.1", "localhost")
        told = program("cluster", "health", "--server", f"{another_name},{three.nodes[0].client_address}")
        assert [each["subject"] for each in told.data["findings"] if each["check"] == "nodes"] == ["node-3"]
        listed = program("node", "list")
        assert [node["answers"] for node in listed.data] == [True, True, False]
        assert "node-3 does not answer: " in listed.err
        assert program("node", "show", "node-3").data["seen_by"] == []
        assert [copy["answers"] for copy in program("shard", "show", "0").data["copies"]] == [True, True, False]
    finally:
        victim.start()
        victim.wait_ready()
    assert healthy(program).data["spare_nodes"] == 1
