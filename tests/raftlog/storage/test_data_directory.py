"""A data directory serves one process of one node. Any other use gets a clear error and changes nothing."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tallymq.raftlog.errors import (
    DirectoryDamaged,
    DirectoryFormatUnknown,
    DirectoryFull,
    DirectoryInUse,
    DirectoryOfAnotherNode,
    DirectoryRefused,
)
from tallymq.raftlog.storage.data_directory import DataDirectory


def contents(folder: Path) -> dict[str, bytes]:
    return {str(path): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def set_up(folder: Path) -> None:
    directory = DataDirectory(folder, node="a", cluster="c", shard_count=4, bootstrap_members=["a"])
    assert directory.is_new
    directory.mark_set_up()
    directory.close()


def test_a_directory_is_new_until_it_was_set_up(tmp_path: Path) -> None:
    for _ in range(2):
        directory = DataDirectory(tmp_path / "data", node="a", cluster="c", shard_count=4, bootstrap_members=["a"])
        assert directory.is_new
        directory.log_folder.mkdir(exist_ok=True)
        directory.close()
    set_up(tmp_path / "data")
    directory = DataDirectory(tmp_path / "data", node="a", cluster="c", shard_count=4, bootstrap_members=["a"])
    assert not directory.is_new
    directory.close()
    directory.close()


@pytest.mark.long
def test_a_directory_in_use_is_refused_also_to_another_process(tmp_path: Path) -> None:
    held = DataDirectory(tmp_path, node="a", cluster="c", shard_count=4, bootstrap_members=["a"])
    with pytest.raises(DirectoryInUse, match="in use by another process"):
        DataDirectory(tmp_path, node="a", cluster="c", shard_count=4, bootstrap_members=["a"])
    program = (
        "import sys, pathlib\n"
        "from tallymq.raftlog.storage.data_directory import DataDirectory\n"
        "from tallymq.raftlog.errors import DirectoryInUse\n"
        "try: DataDirectory(pathlib.Path(sys.argv[1]), node='a', cluster='c', shard_count=4, bootstrap_members=['a'])\n"
        "except DirectoryInUse: sys.exit(7)\n"
    )
    command = [sys.executable, "-P", "-c", program, str(tmp_path)]
    assert subprocess.run(command, check=False, timeout=120).returncode == 7
    held.close()
    assert subprocess.run(command, check=False, timeout=120).returncode == 0


@pytest.mark.parametrize(("node", "cluster"), [("b", "c"), ("a", "d")])
def test_another_nodes_directory_is_refused_and_unchanged(tmp_path: Path, node: str, cluster: str) -> None:
    set_up(tmp_path)
    before = contents(tmp_path)
    with pytest.raises(DirectoryOfAnotherNode, match="belongs to node 'a' of cluster 'c'"):
        DataDirectory(tmp_path, node=node, cluster=cluster, shard_count=4, bootstrap_members=["a"])
    assert contents(tmp_path) == before
    DataDirectory(tmp_path, node="a", cluster="c", shard_count=4, bootstrap_members=["a"]).close()


def test_another_number_of_shards_is_refused_and_changes_nothing(tmp_path: Path) -> None:
    set_up(tmp_path)
    before = contents(tmp_path)
    for shard_count in (2, 8):
        with pytest.raises(DirectoryOfAnotherNode, match=f"made with shards = 4, the settings say {shard_count}"):
            DataDirectory(tmp_path, node="a", cluster="c", shard_count=shard_count, bootstrap_members=["a"])
    assert contents(tmp_path) == before
    DataDirectory(tmp_path, node="a", cluster="c", shard_count=4, bootstrap_members=["a"]).close()


def test_the_replication_factor_is_fixed_and_format_1_means_full_replication(tmp_path: Path) -> None:
    """An earlier version must not open a partially replicated directory: it would bootstrap the other shards."""
    identity = {"node": "a", "cluster": "c", "shard_count": 4, "bootstrap_members": ["a", "b", "d", "e"]}
    for folder, copies, written in (("some", 3, 2), ("all", 5, 1)):
        made = DataDirectory(tmp_path / folder, **identity, replication_factor=copies)
        made.mark_set_up()
        made.close()
        assert json.loads((tmp_path / folder / "node.json").read_text(encoding="utf-8"))["format"] == written
        before = contents(tmp_path / folder)
        with pytest.raises(
            DirectoryOfAnotherNode, match=f"made with replication_factor = {copies}, the settings say 4"
        ):
            DataDirectory(tmp_path / folder, **identity, replication_factor=4)
        assert contents(tmp_path / folder) == before
        DataDirectory(tmp_path / folder, **identity, replication_factor=copies).close()
    found = json.loads((tmp_path / "all" / "node.json").read_text(encoding="utf-8"))
    assert "copies" not in found, "an earlier version opens it, and this one opens an earlier one's"
    (tmp_path / "some" / "node.json").write_text(json.dumps(found | {"format": 2}), encoding="utf-8")
    with pytest.raises(DirectoryDamaged, match="does not say how many replicas"):
        DataDirectory(tmp_path / "some", **identity, replication_factor=3)


@pytest.mark.parametrize("bootstrap_members", [["a"], [], ["a", "b"], ["a", "b", "d"]])
def test_changed_bootstrap_members_are_refused_and_nothing_is_changed(
    tmp_path: Path, bootstrap_members: list[str]
) -> None:
    said = ["c", "a", "b"]
    first = DataDirectory(tmp_path, node="a", cluster="c", shard_count=4, bootstrap_members=said)
    first.mark_set_up()
    first.close()
    before = contents(tmp_path)
    with pytest.raises(DirectoryOfAnotherNode, match="made with the members a, b, c, the settings say"):
        DataDirectory(tmp_path, node="a", cluster="c", shard_count=4, bootstrap_members=bootstrap_members)
    assert contents(tmp_path) == before
    DataDirectory(tmp_path, node="a", cluster="c", shard_count=4, bootstrap_members=sorted(said)).close()


def test_a_joined_node_is_never_treated_as_a_bootstrap_member(tmp_path: Path) -> None:
    joined = DataDirectory(tmp_path, node="a", cluster="c", shard_count=4, bootstrap_members=[])
    joined.mark_set_up()
    joined.close()
    advice = f"`tallymqd --data {tmp_path}`, without --config, or set `joins = true`"
    with pytest.raises(
        DirectoryOfAnotherNode, match=f"made by a node that joined its cluster, or was replaced.*{re.escape(advice)}"
    ):
        DataDirectory(tmp_path, node="a", cluster="c", shard_count=4, bootstrap_members=["a"])
    DataDirectory(tmp_path, node="a", cluster="c", shard_count=4, bootstrap_members=[]).close()


@pytest.mark.parametrize("change", [{}, {"founders": None}, {"founders": "a"}, {"founders": [1]}])
def test_a_directory_without_bootstrap_members_is_refused(tmp_path: Path, change: dict[str, object]) -> None:
    set_up(tmp_path)
    identity = json.loads((tmp_path / "node.json").read_text(encoding="utf-8"))
    del identity["founders"]
    (tmp_path / "node.json").write_text(json.dumps(identity | change), encoding="utf-8")
    with pytest.raises(DirectoryFormatUnknown, match="does not list the bootstrap members"):
        DataDirectory(tmp_path, node="a", cluster="c", shard_count=4, bootstrap_members=["a"])


@pytest.mark.parametrize("change", [{}, {"shard_count": None}, {"shard_count": "4"}, {"shard_count": True}])
def test_a_directory_that_does_not_say_how_many_shards_it_has_is_refused(
    tmp_path: Path, change: dict[str, object]
) -> None:
    set_up(tmp_path)
    identity = json.loads((tmp_path / "node.json").read_text(encoding="utf-8"))
    del identity["shard_count"]
    (tmp_path / "node.json").write_text(json.dumps(identity | change), encoding="utf-8")
    before = contents(tmp_path)
    for shard_count in (4, 2, 1):
        with pytest.raises(DirectoryFormatUnknown, match="does not say how many shards"):
            DataDirectory(tmp_path, node="a", cluster="c", shard_count=shard_count, bootstrap_members=["a"])
    assert contents(tmp_path) == before


@pytest.mark.parametrize(
    "text",
    [
        "",
        "{",
        "[]",
        '{"format": 2, "node": "a", "cluster": "c"}',
        "\0" * 100,
        pytest.param("[" * 9_999, id="lists in lists"),
    ],
)
def test_an_identity_that_cannot_be_read_is_refused(tmp_path: Path, text: str) -> None:
    (tmp_path / "node.json").write_text(text)
    with pytest.raises(DirectoryFormatUnknown):
        DataDirectory(tmp_path, node="a", cluster="c", shard_count=4, bootstrap_members=["a"])
    assert (tmp_path / "node.json").read_text() == text


def test_a_folder_with_other_things_in_it_is_refused_and_left_as_it_was(tmp_path: Path) -> None:
    (tmp_path / "thesis.txt").write_text("precious")
    before = contents(tmp_path)
    with pytest.raises(DirectoryFormatUnknown, match=r"thesis\.txt"):
        DataDirectory(tmp_path, node="a", cluster="c", shard_count=4, bootstrap_members=["a"])
    assert contents(tmp_path) == before


def test_the_root_of_a_dedicated_disk_is_accepted(tmp_path: Path) -> None:
    """A new ext4 file system has such a folder, and a dedicated disk is mounted at the data directory."""
    (tmp_path / "lost+found").mkdir()
    directory = DataDirectory(tmp_path, node="a", cluster="c", shard_count=4, bootstrap_members=["a"])
    assert directory.is_new
    directory.close()


def test_a_new_node_is_refused_on_a_full_disk_and_one_with_data_is_not(tmp_path: Path) -> None:
    with pytest.raises(DirectoryFull, match="MiB free"):
        DataDirectory(tmp_path, node="a", cluster="c", shard_count=4, bootstrap_members=["a"], free_bytes_min=1 << 60)
    directory = DataDirectory(tmp_path, node="a", cluster="c", shard_count=4, bootstrap_members=["a"], free_bytes_min=1)
    directory.close()
    with pytest.raises(DirectoryFull, match="MiB free"):
        DataDirectory(tmp_path, node="a", cluster="c", shard_count=4, bootstrap_members=["a"], free_bytes_min=1 << 60)
    directory.mark_set_up()
    DataDirectory(
        tmp_path, node="a", cluster="c", shard_count=4, bootstrap_members=["a"], free_bytes_min=1 << 60
    ).close()


def test_a_file_in_the_place_of_the_directory_is_refused(tmp_path: Path) -> None:
    (tmp_path / "data").write_text("not a folder")
    with pytest.raises(DirectoryRefused, match="cannot be used"):
        DataDirectory(tmp_path / "data", node="a", cluster="c", shard_count=4, bootstrap_members=["a"])
