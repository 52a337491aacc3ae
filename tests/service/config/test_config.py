"""Settings: defaults, precedence, and errors that name the setting's source."""

from pathlib import Path

import pytest

from tallymq.service.config.loading import SETTINGS, load
from tallymq.service.config.settings import Address, SettingsError
from tests.support.command_line import read_settings
from tests.support.tables import for_each


def from_text(folder: Path, text: str) -> object:
    file = folder / "node.toml"
    file.write_text(text, encoding="utf-8")
    return load(file, {}, {})


def test_without_any_setting_one_node_runs_on_loopback() -> None:
    settings = load(None, {}, {})
    assert (settings.node, settings.cluster, str(settings.data)) == ("node-1", "tallymq", "tallymq-data")
    assert (settings.listen, settings.listen_peers) == (Address("127.0.0.1", 7070), Address("127.0.0.1", 7071))
    assert settings.listen_metrics == Address("127.0.0.1", 7072)
    assert settings.validate_records is True
    assert settings.members == ()


def test_the_command_line_goes_before_the_environment_and_that_before_the_file(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text('node = "a"\ncluster = "a"\nshards = 2\n', encoding="utf-8")
    settings = load(file, {"TALLYMQ_NODE": "b", "TALLYMQ_CLUSTER": "b"}, {"node": "c"})
    assert (settings.node, settings.cluster, settings.shards) == ("c", "b", 2)


@for_each(SETTINGS)
def test_every_setting_can_be_given_in_the_environment(setting) -> None:
    values = {
        "text": "some-name",
        "names": "han, ops team",
        "string": "https://issuer.test/",
        "path": __file__,
        "address": "127.0.0.1:1",
        "addresses": "a:1, b:2",
        "targets": "a.example, 127.0.0.0/8",
        "hosts": "a.example, b.example",
        "integer": str(setting.low if setting.default == setting.high else setting.high),
        "flag": "false" if setting.default else "true",
        "choice": "debug",
        "members": "node-1=127.0.0.1:1/127.0.0.1:2",
    }
    other = {
        "election_ms_min": {"election_ms_max": "120000"},
        "heartbeat_ms": {"election_ms_min": "60000", "election_ms_max": "120000"},
        "client_certificate_required": {"client_ca": __file__, "server_certificate": __file__, "server_key": __file__},
        "client_ca": {"server_certificate": __file__, "server_key": __file__},
        "server_certificate": {"server_key": __file__},
        "server_key": {"server_certificate": __file__},
        "peer_certificate": {"peer_key": __file__, "peer_ca": __file__},
        "peer_key": {"peer_certificate": __file__, "peer_ca": __file__},
        "peer_ca": {"peer_certificate": __file__, "peer_key": __file__},
        "upstream": {"gateway": "true"},
        "upstream_ca": {"gateway": "true"},
        "upstream_certificate": {"gateway": "true", "upstream_key": __file__},
        "upstream_key": {"gateway": "true", "upstream_certificate": __file__},
    }.get(setting.key, {})
    if setting.key.startswith("jwt_"):
        keys = "jwt_keys" if setting.key == "jwt_keys" else "jwt_keys_url"
        other = {key: values["string"] for key in ("jwt_issuer", "jwt_audience", keys) if key != setting.key}
    settings = load(None, {setting.variable: values[setting.kind]}, other)
    assert settings.value(setting.key) != load(None, {}, {}).value(setting.key)


@pytest.mark.parametrize(
    ("text", "line", "what"),
    [
        ('node = "a"\n\nnod = "b"\n', 3, "unknown key 'nod'"),
        ("# first\nshards = 0\n", 2, "shards is 0, allowed: 1 to 4,096"),
        ("shards = true\n", 1, "shards is True"),
        ("copies = 2\n", 1, "replication_factor is 2, allowed: 3 to 5; with fewer, one lost disk stops a shard"),
        ('heartbeat_ms = "150MiB"\n', 1, "heartbeat_ms is '150MiB', allowed: 10 to 10,000; write milliseconds, or"),
        ('heartbeat_ms = "150s"\n', 1, "that is 150,000 ms"),
        ("flush_interval_ms = 30s\n", 1, "needs quotes"),
        ("shards = 1.000\n", 1, "shards is '1.000'"),
        ("shards = 2\nSHARDS = 3\n", 2, "shards is set twice"),
        ('[[members]]\nnode="a"\npeer="h:1"\nclient="h:2"\nshards=2\n', 5, "put settings above the first [[members]]"),
        ('node = "a"\nelection_ms_max = 900\n', 2, "election_ms_max must be greater"),
        ("\n\nheartbeat_ms = 800\n", 3, "at least twice heartbeat_ms"),
        ('listen = "127.0.0.1:7072"\n', 1, "listen and listen_metrics are both"),
        ('node = "b"\n[[members]]\nnode="a"\npeer="h:1"\nclient="h:2"\n', 1, "'b', is not among the members"),
        ('server_key = "nowhere"\n', 1, "must be given together"),
        ("client_certificate_required = true\n", 1, "needs client_ca"),
        ('\nlisten = "0.0.0.0:7070"\n', 2, "beyond loopback, without TLS"),
        ('\nlisten = "7070"\n', 2, "allowed: HOST:PORT"),
        ('listen = "127.0.0.1:65536"\n', 1, "allowed: HOST:PORT"),
        ('node = "two words"\n', 1, "allowed: 1 to 63"),
        ('log_level = "loud"\n', 1, "debug, info, warning, error"),
        ('insecure = "perhaps"\n', 1, "true or false"),
        ('members = "node-1"\n', 1, "[[members]]"),
        ('[[members]]\nnode = "node-1"\n', 1, "exactly the keys node, peer and client"),
        (
            '[[members]]\nnode="node-1"\npeer="h:1"\nclient="h:2"\n[[members]]\nnode="b"\npeer="h"\nclient="h:2"\n',
            7,
            "peer of a member is 'h', allowed: HOST:PORT",
        ),
        (
            '[[members]]\nnode="a"\npeer="h:1"\nclient="h:2"\n[[members]]\nnode="b"\npeer="h:1"\nclient="h:99999"\n',
            8,
            "client of a member is 'h:99999'",
        ),
        ('[[members]]\nnode="a"\npeer="h:1"\nfoo=1\nclient="h:2"\n', 4, "unknown key 'foo'"),
        ('members = [{node = "two words", peer = "h:1", client = "h:2"}]\n', 1, "node of a member is 'two words'"),
        ('node = "a"\nlisten_pears = "h:1"\n', 2, "perhaps 'listen_peers' is meant"),
        ("[storage]\nx = 1\n", 1, "unknown key 'storage'"),
    ],
)
def test_a_bad_file_is_refused_with_its_line(tmp_path: Path, text: str, line: int, what: str) -> None:
    with pytest.raises(SettingsError) as caught:
        from_text(tmp_path, text)
    assert f"node.toml, line {line}" in str(caught.value)
    assert what in str(caught.value)


def test_a_file_that_is_no_text_names_the_line(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_bytes(b'node = "a"\n# \xff\n')
    with pytest.raises(SettingsError, match="is not UTF-8: line 2"):
        load(tmp_path / "node.toml", {}, {})


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ('node = "a"\n= 3\n', "node.toml, line 2: Invalid statement at column 1"),
        ('node = "a"\nshards =', "node.toml, line 2: Invalid value at the end of the file"),
    ],
)
def test_a_toml_syntax_error_names_the_line(tmp_path: Path, text: str, said: str) -> None:
    with pytest.raises(SettingsError) as caught:
        from_text(tmp_path, text)
    assert str(caught.value).endswith(said)


@pytest.mark.parametrize(
    ("environment", "options", "what"),
    [
        ({"TALLYMQ_SHARDZ": "4"}, {}, "TALLYMQ_SHARDZ names no setting"),
        ({"TALLYMQ_SHARDS": "none"}, {}, "environment variable TALLYMQ_SHARDS"),
        ({}, {"shardz": "4"}, "option shardz: unknown key"),
        ({}, {"listen": "0.0.0.0:7070"}, "beyond loopback, without TLS"),
        ({}, {"listen_metrics": "[::]:7072"}, "beyond loopback, without TLS"),
        ({}, {"members": "node-1=10.0.0.1:1/10.0.0.1:2,node-2=10.0.0.2:1/10.0.0.2:2"}, "beyond loopback"),
        ({}, {"members": "node-2=127.0.0.1:1/127.0.0.1:2"}, "is not among the members"),
        ({}, {"members": "node-1=127.0.0.1:1/127.0.0.1:2,node-1=127.0.0.1:3/127.0.0.1:4"}, "listed twice"),
        ({}, {"listen": "h" * 254 + ":7070"}, "allowed: HOST:PORT"),
        ({}, {"listen_metrics": "127.0.0.1:7070"}, "listen and listen_metrics are both 127.0.0.1:7070"),
        ({}, {"server_key": __file__}, "must be given together"),
        ({}, {"server_key": "nowhere", "server_certificate": "nowhere"}, "there is no file nowhere"),
        ({}, {"client_certificate_required": "true"}, "needs client_ca"),
        ({}, {"election_ms_max": "900"}, "election_ms_max must be greater"),
        ({}, {"heartbeat_ms": "800"}, "at least twice heartbeat_ms"),
    ],
)
def test_what_is_impossible_or_unsafe_is_refused(environment: dict, options: dict, what: str) -> None:
    with pytest.raises(SettingsError) as caught:
        load(None, environment, options)
    assert what in str(caught.value)


@pytest.mark.parametrize(("election_ms_min", "heartbeat_ms"), [("50", 25), ("300", 150), ("400", 200), ("900", 250)])
def test_a_short_election_timeout_shortens_the_default_heartbeat(election_ms_min: str, heartbeat_ms: int) -> None:
    assert load(None, {}, {"election_ms_min": election_ms_min}).heartbeat_ms == heartbeat_ms


def test_listening_beyond_loopback_is_possible_when_said_to_be_insecure() -> None:
    assert load(None, {}, {"listen": "0.0.0.0:7070", "insecure": "true"}).listen.host == "0.0.0.0"


def test_client_variables_are_ignored() -> None:
    assert load(None, {"TALLYMQ_SERVER": "b:7070", "TALLYMQ_TLS_KEY": "mine.pem"}, {}).server_key is None


def test_a_setting_has_its_standard_name_and_its_released_one(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    for name in ("replication_factor", "copies"):
        file.write_text(f"{name} = 3")
        assert load(file, {}, {}).copies == load(None, {f"TALLYMQ_{name.upper()}": "3"}, {}).copies == 3
        assert read_settings(["--data", str(tmp_path / "data"), "--set", f"{name}=3"]).copies == 3
    file.write_text("copies = 3\nreplication_factor = 4")
    with pytest.raises(SettingsError, match="replication_factor is set twice"):
        load(file, {}, {})
    with pytest.raises(SettingsError, match="sets the same as"):
        load(None, {"TALLYMQ_COPIES": "3", "TALLYMQ_REPLICATION_FACTOR": "4"}, {})
