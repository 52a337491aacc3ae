"""Settings as people, editors and platforms write them give the same result as the clean form."""

from pathlib import Path

import pytest

from tallymq.proto.config_text import FILE_BYTES_MAX
from tallymq.service.auth.tokens import Token
from tallymq.service.bootstrap.calls import ClientFiles
from tallymq.service.bootstrap.files import JoiningFiles
from tallymq.service.bootstrap.joining import _as_in_file, parse_join_arguments
from tallymq.service.config.loading import load
from tallymq.service.config.settings import Address, MemberSetting, SettingsError
from tallymq.service.server.local_cluster import nodes_of

CLEAN = '# Zoë\'s node\nnode = "a"\ndata = "/srv/a\u00a0\u201cb\u201d#c"\nshards = 2\noperators = "ann,ops team"\n'
MEMBER = MemberSetting("node-1", Address("h", 1), Address("h", 7070))


def from_bytes(folder, content):
    (folder / "node.toml").write_bytes(content)
    return load(folder / "node.toml", {}, {})


@pytest.mark.parametrize(
    "content",
    [
        CLEAN.encode("utf-8-sig"),
        CLEAN.replace("\n", "\r\n").encode(),
        CLEAN.replace("shards = 2", 'Shards = "2"').encode(),
        CLEAN.replace('"ann,ops team"', '[\n\t"ann",\n  "ops team",\n]').encode(),
    ],
    ids=lambda _: "",
)
def test_a_file_reads_the_same_however_it_was_saved(tmp_path, content):
    settings = from_bytes(tmp_path, content)
    assert settings == from_bytes(tmp_path, CLEAN.encode())
    assert settings.data == Path("/srv/a\u00a0\u201cb\u201d#c")
    assert JoiningFiles(tmp_path).setting("node") == "a"


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32", "cp1252"])
def test_a_file_in_another_encoding_is_refused_by_name(tmp_path, encoding):
    with pytest.raises(SettingsError, match=r"node\.toml is not UTF-8: line 1 "):
        from_bytes(tmp_path, CLEAN.encode(encoding))


def test_curly_quotes_are_refused_with_their_line(tmp_path):
    with pytest.raises(SettingsError, match=r"node\.toml, line 2: .* not curly ones"):
        from_bytes(tmp_path, CLEAN.replace('"a"', "\u201ca\u201d").encode())


FORMS = {
    "check_after_ms": (90_000, ["90000", "90,000", "90_000", "90\u00a0000", "90s", "1m30s", "1.5 min", '"90S"\r']),
    "segment_bytes": (1 << 30, ["1GiB", "1\u00a0gib", "1Gi", "1024MiB"]),
    "free_bytes_min": (1_500_000_000, ["1.5GB"]),
    "scrub_bytes_per_second": (8 << 20, ["8MiB/s", "8MiB"]),
    "carry_share_percent": (30, ["30%", "30 %"]),
    "validate_records": (False, ["false", "False", "OFF", "no\r"]),
    "log_level": ("warning", ["WARNING", "Warn"]),
    "operators": (("ann", "ops"), ["ann, ops", "ann,ops,", '["ann", "ops"]', '"ann","ops"']),
    "advertise": (Address("mq", 7070), ["tally://mq:7070", "tally://mq/", " mq:7070\u200b", "[tally://mq]:7070"]),
    "listen": (Address("::1", 7070), ["[::1]:7070", "tally://[::1]:7070", "tally://[::1]"]),
    "members": ((MEMBER,), ["node-1=tally://h:1/tally://h:7070", "node-1 = h:1 / tally://h", '["node-1=h:1/h:7070"]']),
    "data": (Path("/users/ann/data"), ["~/data", "$HOME/data", "${HOME}/data", "/users/ann/data\r"]),
}


@pytest.mark.parametrize("key", FORMS)
def test_every_source_accepts_the_same_forms(tmp_path, monkeypatch, key):
    monkeypatch.setenv("HOME", "/users/ann")
    expected, texts = FORMS[key]
    for text in texts:
        assert load(None, {f"TALLYMQ_{key.upper()}": text}, {}).value(key) == expected, text
        assert load(None, {}, {key: text}).value(key) == expected, text
        assert getattr(from_bytes(tmp_path, f"{key} = '{text.strip()}'".encode()), key) == expected, text


@pytest.mark.parametrize(
    ("key", "text", "cause"),
    [
        ("dead_letters_kept_ms", "1M", "minutes or months"),
        ("dead_letters_kept_ms", "0.1ms", "a duration such as"),
        ("dead_letters_kept_ms", "1,5s", "could mean 1.5 or"),
        ("dead_letters_kept_ms", "1.500s", "thousands separator"),
        ("dead_letters_kept_ms", "-1s", "a duration such as"),
        ("segment_bytes", "1G", "a size such as"),
        ("shards", "4s", "1 to 4,096"),
        ("operators", ",", "common names"),
        ("operators", '["a,b"]', "common names"),
        ("advertise", "http://mq:7070", "the only scheme is tally://"),
        ("advertise", "tally://a:1,b:2", "give one address"),
        ("advertise", "$(POD_IP):7070", "HOST:PORT"),
        ("advertise", "\udcff:7070", "HOST:PORT"),
        ("advertise", "fd00::1", "IPv6"),
        ("listen_peers", "tally://mq", "HOST:PORT"),
        ("data", "~no-such-user/data", "home directory ~no-such-user is unknown"),
        ("data", "$NOT_SET_ANYWHERE/data", "NOT_SET_ANYWHERE is not set"),
    ],
)
def test_an_ambiguous_or_wrong_value_is_rejected_with_its_cause(key, text, cause):
    with pytest.raises(SettingsError, match=f"option {key}: {key} is .*{cause}"):
        load(None, {}, {key: text})


@pytest.mark.parametrize(
    ("content", "cause"),
    [(b"#" * (FILE_BYTES_MAX + 1), "larger than 1 MiB"), (b"shards = " + b"[" * 5_000, "too deeply nested")],
    ids=["large", "deep"],
)
def test_a_file_has_limits(tmp_path, content, cause):
    with pytest.raises(SettingsError, match=cause):
        from_bytes(tmp_path, content)


@pytest.mark.parametrize("written", ["~/data", "$HOME/data", "data\r"])
def test_data_that_an_earlier_version_stored_under_the_literal_path_stays_in_use(tmp_path, monkeypatch, written):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    Path(written).mkdir(parents=True)
    settings = load(None, {}, {"data": written})
    assert (settings.data.absolute(), settings.warnings) == (tmp_path / "data", ())
    Path(written, "node.json").touch()
    settings = load(None, {}, {"data": written, "processes": "2"})
    assert settings.data == Path(written)
    assert "is taken literally" in settings.warnings[0]
    assert nodes_of(settings)[0].data == tmp_path / written / "node-1"


@pytest.mark.parametrize("service", ["TALLYMQ", "TALLYMQ_HEADLESS", "TALLYMQ_METRICS", "TALLYMQ_0", "TALLYMQ_DATA"])
def test_variables_of_a_kubernetes_service_are_ignored(service):
    url = "tcp://10.0.0.1:7070"
    variables = {"SERVICE_HOST": "10.0.0.1", "SERVICE_PORT": "7070", "SERVICE_PORT_GRPC_CLIENTS": "7070", "PORT": url}
    variables |= {"PORT_7070_TCP": url, "PORT_7070_TCP_PROTO": "tcp", "PORT_7070_TCP_PORT": "7070"}
    variables |= {"PORT_7070_UDP_ADDR": "10.0.0.1"}
    environment = {f"{service}_{name}": value for name, value in variables.items()}
    assert load(None, environment, {}) == load(None, {}, {})
    with pytest.raises(SettingsError, match="TALLYMQ_SHARD names no setting of tallymqd; perhaps TALLYMQ_SHARDS"):
        load(None, environment | {"TALLYMQ_SHARD": "4"}, {})
    with pytest.raises(SettingsError, match=f"{service}_PORT names no setting"):
        load(None, {f"{service}_PORT": "7070"}, {})


def test_joining_accepts_the_same_forms_and_stores_the_clean_ones():
    token = Token("node-4", bytes(32), b"", is_tls=False)
    for join in ("tally://a,b:2", "tally://a:7070, tally://b:2/", "a:7070,b:2"):
        parsed = parse_join_arguments(join, f"\ufeff{token.text}\r\n", ClientFiles(), {}, {})
        assert (parsed.addresses, parsed.token) == ((Address("a", 7070), Address("b", 2)), token)
    forms = {"drain_ms_max": "5s", "insecure": "on", "advertise": "tally://mq", "operators": '["a", "b"]'}
    assert [_as_in_file(key, text) for key, text in forms.items()] == [5_000, True, "mq:7070", "a,b"]
