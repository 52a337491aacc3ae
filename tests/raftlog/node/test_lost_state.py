"""A node that lost state says how to recover, and never suggests an old backup if peers depend on the node."""

import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from tallymq.raftlog.errors import RaftLogError
from tallymq.raftlog.node.opening import close, open_node
from tallymq.raftlog.offline.storage import checkpoint, sync
from tallymq.raftlog.settings import HostSettings, Member
from tallymq.raftlog.wal.payloads import Base
from tests.raftlog.node.traffic import settings_for
from tests.support.damage import cut_in_half, zero_second_half
from tests.support.logs import append, apply_all

MEMBERS = tuple(Member(f"n{number}", "127.0.0.1", 7070 + number) for number in range(1, 4))
REPLACED = "`tallymq node replace n1 n1`, and restart it with the command that this prints"


def no_store(data: Path) -> None:
    shutil.rmtree(data / "state")


def damaged_store(data: Path) -> None:
    (data / "state" / "CURRENT").write_text("MANIFEST-999999\n")


def damaged_identity(data: Path) -> None:
    (data / "node.json").write_text("{")


def damaged_count(data: Path) -> None:
    (data / "starts.json").write_text("{")


def lost_beginning(data: Path) -> None:
    (segment,) = (data / "log").glob("*.segment")
    segment.rename(segment.with_name(segment.name.replace("1-", "2-", 1)))


def no_log(data: Path) -> None:
    shutil.rmtree(data / "log")


DAMAGES = (no_store, no_log, damaged_store, damaged_identity, damaged_count, lost_beginning)


def refused(settings: HostSettings, damage: Callable[[Path], None]) -> str:
    """Damage a node's data directory, and return the error of its next start."""
    close(open_node(settings))
    damage(settings.data_directory)
    with pytest.raises(RaftLogError) as caught:
        open_node(settings)
    return str(caught.value)


@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("joins", [False, True])
def test_a_cluster_node_that_lost_state_is_advised_to_be_replaced(
    tmp_path: Path, damage: Callable[[Path], None], joins: bool
) -> None:
    text = refused(settings_for(tmp_path, members=MEMBERS, joins=joins), damage)
    assert REPLACED in text
    assert text.endswith("Never start it from a backup.")
    assert "restore" not in text.lower()


def test_a_node_that_was_always_alone_may_be_restored_from_a_backup(tmp_path: Path) -> None:
    text = refused(settings_for(tmp_path), no_store)
    assert "If this node was never in a cluster, restore a backup" in text
    assert REPLACED in text, "others may have been added since"


def test_a_store_that_went_back_before_the_log_begins_is_refused(tmp_path: Path) -> None:
    settings = settings_for(tmp_path, members=MEMBERS)
    opened = open_node(settings)
    opened.log.append_base(1, Base(9, 1, 1))
    close(opened)
    with pytest.raises(RaftLogError, match=r"The store has lost data: it has shard 1 up to entry 0.*node replace"):
        open_node(settings)


@pytest.mark.long
@pytest.mark.parametrize("damage", [Path.unlink, cut_in_half, zero_second_half])
def test_damage_to_any_one_file_never_makes_a_member_forget(tmp_path: Path, damage: Callable[[Path], None]) -> None:
    """The node keeps its vote and its entries, or gives up its member ID, or does not start."""
    settings = settings_for(tmp_path, members=MEMBERS, segment_bytes=1 << 20)
    data, intact = settings.data_directory, tmp_path / "intact"
    for term in (1, 2):
        opened = open_node(settings)
        opened.log.append_hard_state(0, term, "n2")
        for _ in range(4):
            append(opened.log, 0, b"acknowledged", term=term)
            sync(opened.log)
        if term == 1:
            apply_all(opened.log, opened.store, 0, 4)
            checkpoint(opened.log, opened.store)
        close(opened)
    data.rename(intact)
    for path in sorted(path for path in intact.rglob("*") if path.is_file()):
        shutil.copytree(intact, data)
        damage(data / path.relative_to(intact))
        with suppress(RaftLogError):
            opened = open_node(settings)
            state = opened.log.shard_state(0)
            close(opened)
            assert state.storage_id or (state.term, state.voted_for, state.last_index) == (2, "n2", 8), path.name
        shutil.rmtree(data)
