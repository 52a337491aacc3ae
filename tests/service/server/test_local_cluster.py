"""`--processes N` derives its nodes from one set of settings, or rejects them and says what to do instead."""

from pathlib import Path

import pytest

from tallymq.service.config.loading import load
from tallymq.service.config.settings import ServerSettings, SettingsError
from tallymq.service.server.local_cluster import check_not_local_cluster, nodes_of, prepare


def told(folder: Path, count: int = 3, **options: str) -> ServerSettings:
    return load(None, {}, {"data": str(folder / "data"), "processes": str(count), **options})


def test_the_nodes_are_one_cluster_on_ports_of_their_own_and_of_one_zone(tmp_path: Path) -> None:
    nodes = nodes_of(told(tmp_path, log_level="debug"))
    assert [(node.node, str(node.listen), str(node.listen_peers), str(node.listen_metrics)) for node in nodes] == [
        ("node-1", "127.0.0.1:7070", "127.0.0.1:7071", "127.0.0.1:7073"),
        ("node-2", "127.0.0.1:7170", "127.0.0.1:7171", "127.0.0.1:7173"),
        ("node-3", "127.0.0.1:7270", "127.0.0.1:7271", "127.0.0.1:7273"),
    ]
    assert len({node.members for node in nodes}) == 1
    assert len({member.zone for member in nodes[0].members} - {""}) == 1
    assert {node.log_level for node in nodes} == {"debug"}


@pytest.mark.long
def test_each_nodes_file_reproduces_its_settings(tmp_path: Path) -> None:
    for node in prepare(told(tmp_path, operators="han, ops", drain_ms_max="7")):
        assert load(node.data / "node.toml", {}, {}) == node
        assert node.peer_key.stat().st_mode & 0o077 == 0


@pytest.mark.long
def test_a_restart_keeps_the_certificates_even_without_the_ca_key(tmp_path: Path) -> None:
    first = prepare(told(tmp_path))
    before = [node.peer_certificate.read_bytes() for node in first]
    first[0].peer_ca_key.unlink()
    again = prepare(told(tmp_path))
    assert [node.peer_certificate.read_bytes() for node in again] == before
    assert {node.peer_ca_key for node in again} == {None}


@pytest.mark.parametrize(
    ("options", "what"),
    [
        ({"node": "other"}, "`node` applies to a single node"),
        ({"advertise": "here:1"}, "`advertise` applies to a single node"),
        (
            {"members": "node-1=127.0.0.1:1/127.0.0.1:2"},
            "`members` names another one: start one tallymqd for each member",
        ),
        ({"listen": "127.0.0.1:0"}, "needs an address and a port"),
        ({"listen": "0.0.0.0:7070", "insecure": "true"}, "needs an address and a port"),
        ({"listen": "127.0.0.1:65500"}, "port 65600 would be listen of node-2, and is above 65,535"),
        ({"listen": "127.0.0.1:7171"}, "port 7171 would be listen_peers of node-2, and is also listen of node-1"),
        (
            {"peer_certificate": __file__, "peer_key": __file__, "peer_ca": __file__},
            "needs a certificate for each node, so leave out peer_certificate",
        ),
    ],
)
def test_what_makes_no_cluster_on_one_machine_is_refused_by_name(
    tmp_path: Path, options: dict[str, str], what: str
) -> None:
    with pytest.raises(SettingsError) as caught:
        prepare(told(tmp_path, **options))
    assert what in str(caught.value)
    assert not (tmp_path / "data").exists()


@pytest.mark.long
def test_more_processes_than_replicas_share_the_shards_and_the_layout_is_kept(tmp_path: Path) -> None:
    def sizes(count: int, **options: str) -> set[tuple[int, int]]:
        return {(node.shards, node.copies) for node in nodes_of(told(tmp_path, count, **options))}

    assert sizes(3) == {(4, 5)}
    assert sizes(4) == {(13, 3)}
    assert sizes(5) == {(16, 3)}
    assert sizes(5, copies="5") == {(4, 5)}
    assert sizes(5, shards="40", copies="4") == {(40, 4)}
    assert sizes(16) == {(49, 3)}
    with pytest.raises(SettingsError, match="with replication_factor = 5: at most 5 nodes can hold all shards"):
        sizes(6, copies="5")
    assert sizes(5, shards="4") == {(4, 3)}, "said on purpose, though it is the default"
    prepare(told(tmp_path, 5))
    assert sizes(5) == {(16, 3)}
    with pytest.raises(SettingsError, match="was made with shards = 16, the settings say 4"):
        prepare(told(tmp_path, 5, shards="4"))
    with pytest.raises(SettingsError, match="was made with replication_factor = 3, the settings say 4"):
        prepare(told(tmp_path, 5, copies="4"))
    # Make the files look as an earlier version wrote them.
    for file in tmp_path.glob("data/*/node.toml"):
        lines = file.read_text(encoding="utf-8").replace("shards = 16", "shards = 4").splitlines(keepends=True)
        file.write_text("".join(line for line in lines if not line.startswith("copies")), encoding="utf-8")
    assert sizes(5) == {(4, 5)}
    prepare(told(tmp_path, 5))


def test_the_buffer_for_a_stalled_disk_is_shared_by_all_shards_of_the_machine(tmp_path: Path) -> None:
    def mebibytes(count: int, **options: str) -> set[int]:
        return {node.queue_bytes_max >> 20 for node in nodes_of(told(tmp_path, count, **options))}

    assert [mebibytes(count) for count in (3, 4, 5, 16)] == [{64}, {19}, {16}, {16}]
    assert mebibytes(3, shards="1") == {64}
    assert mebibytes(16, produce_bytes_max=str(48 << 20)) == {48}, "one stream alone is never too much"
    assert mebibytes(16, produce_bytes_max=str(1 << 30)) == {64}, "no more than a node has that is alone"
    assert mebibytes(16, queue_bytes_max=str(64 << 20)) == {64}, "said on purpose, though it is the default"


@pytest.mark.long
def test_a_data_directory_keeps_its_process_layout(tmp_path: Path) -> None:
    prepare(told(tmp_path, 2))
    for settings, what in (
        (told(tmp_path, 3), "was made with --processes 2, which cannot change: pass that option again"),
        # The error must not blame `copies`, which the user did not set.
        (told(tmp_path, 6), "was made with --processes 2, which cannot change: pass that option again"),
        (told(tmp_path, 2, shards="5"), "was made with shards = 4, the settings say 5"),
        (told(tmp_path, 2, listen="127.0.0.1:8070"), "was made with listen = 127.0.0.1:7070"),
    ):
        with pytest.raises(SettingsError) as caught:
            prepare(settings)
        assert what in str(caught.value)
    with pytest.raises(SettingsError) as caught:
        check_not_local_cluster(tmp_path / "data")
    assert "holds the nodes of --processes 2: pass that again" in str(caught.value)
    alone = tmp_path / "alone" / "data"
    alone.mkdir(parents=True)
    (alone / "node.json").touch()
    with pytest.raises(SettingsError) as caught:
        prepare(told(tmp_path / "alone"))
    assert "holds a single node: start it without --processes" in str(caught.value)
