"""The systemd unit's command joins with the token beside the settings file, and starts any node that has joined."""

import socket

import pytest

from tallymq.proto.node_setup import TOKEN_FILE
from tallymq.raftlog.storage.epoch_file import read_epoch
from tallymq.service.__main__ import main
from tallymq.service.auth.authority import SigningRequest
from tallymq.service.bootstrap.calls import ClientFiles, JoinFailed
from tallymq.service.bootstrap.files import settings_text
from tallymq.service.bootstrap.first_start import FirstStart
from tallymq.service.config.loading import load
from tallymq.service.config.settings import SettingsError
from tallymq.service.observability import logs
from tallymq.service.server.preflight import certificate_warnings, check_settings
from tests.service.join_server import content, join_server, run, token_of
from tests.support.command_line import read_settings


@pytest.fixture
def served(authority):
    with join_server(authority) as server:
        yield server


@pytest.fixture
def config(tmp_path, authority, ports, served):
    folder = tmp_path / "certificates"
    folder.mkdir()
    (tmp_path / TOKEN_FILE).write_text(token_of(authority).text + "\n")
    values = {"node": "node-4", "joins": True, "data": tmp_path / "data", **ports}
    values |= {key: folder / key for key in ("peer_certificate", "peer_key", "peer_ca")}
    values["members"] = f"node-1={served.address}/{served.address},node-4={ports['listen_peers']}/{ports['listen']}"
    (tmp_path / "node.toml").write_text(settings_text(values, ()))
    return tmp_path / "node.toml"


def first_start(config, *options):
    return FirstStart(read_settings(["--config", str(config), *options]), config.parent / TOKEN_FILE)


def test_an_interrupted_join_resumes_with_its_key_and_then_deletes_the_token(config, served, tmp_path):
    served.spoil = lambda reply: reply.ClearField("certificate")
    with pytest.raises(JoinFailed):
        first_start(config).join(ClientFiles())
    served.spoil = lambda reply: setattr(reply, "epoch", 1_234)
    first_start(config).join(ClientFiles())
    before, after = (SigningRequest.parse(each.certificate_request.encode()).key_digest for each in served.asked)
    assert before == after
    settings = load(config, {}, {})
    check_settings(settings)
    assert (certificate_warnings(settings), read_epoch(settings.data).epoch) == ([], 1_234)
    assert {path.name for path in (tmp_path / "certificates").iterdir()} == {"peer_certificate", "peer_key", "peer_ca"}
    (settings.data / "node.json").touch()
    assert not first_start(config).is_due


def test_a_check_spends_no_token(config, served, tmp_path, monkeypatch):
    # The check would otherwise silence the log of this process, which later tests read.
    monkeypatch.setattr(logs, "set_up", lambda _level: None)
    before = content(tmp_path)
    assert main(["--config", str(config), "--check"]) == 0
    assert (served.asked, content(tmp_path)) == ([], before)


def test_a_mistake_spends_no_token(config, served, tmp_path):
    with pytest.raises(SettingsError, match="is for the new node node-4"):
        first_start(config, "--node", "node-1").join(ClientFiles())
    (tmp_path / "data").mkdir()
    (tmp_path / "data/node.json").touch()
    assert first_start(config).is_due
    with pytest.raises(SettingsError, match="holds other files"):
        first_start(config).join(ClientFiles())
    (tmp_path / TOKEN_FILE).write_bytes(b"\xff")
    with pytest.raises(SettingsError, match="join-token is not UTF-8"):
        first_start(config).join(ClientFiles())
    assert served.asked == []


def test_a_name_that_does_not_resolve_spends_no_token(config, served, monkeypatch):
    def resolve_nothing(*_arguments):
        raise socket.gaierror

    start = first_start(config)
    monkeypatch.setattr(socket, "getaddrinfo", resolve_nothing)
    with pytest.raises(JoinFailed, match="does not resolve"):
        start.join(ClientFiles())
    assert served.asked == []


def test_a_token_beside_the_data_of_a_node_is_reported(config, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(logs, "set_up", lambda _level: None)
    first_start(config).join(ClientFiles())
    for name in ("data/node.json", TOKEN_FILE):
        (tmp_path / name).touch()
    main(["--config", str(config), "--check"])
    assert "join-token is ignored" in capsys.readouterr().err


def test_the_unit_starts_a_node_that_joined_by_the_printed_command(tmp_path, served, authority, ports):
    unit = ["--config", str(tmp_path / "missing.toml"), "--fallback-data", str(tmp_path / "data")]
    with pytest.raises(SettingsError, match=r"missing\.toml"):
        read_settings(unit)
    run(tmp_path / "data", served.address, token_of(authority), ports)
    assert read_settings(unit).node == "node-4"
