"""Restarting a joined node with the same --join command."""

import os
from pathlib import Path
from types import SimpleNamespace

import grpc
import pytest

from tallymq.service.auth.authority import SigningRequest
from tallymq.service.auth.tokens import Token
from tallymq.service.bootstrap import calls
from tallymq.service.bootstrap.calls import JoinFailed
from tallymq.service.bootstrap.files import JoiningFiles
from tallymq.service.config.settings import SettingsError
from tests.cli.canned import Bare, Refuse
from tests.service.join_server import SECRET, content, join_server, run, token_of
from tests.support import certificates
from tests.support.command_line import read_settings
from tests.support.ports import free_port


@pytest.mark.long
def test_a_removed_node_reports_it_and_does_not_start(
    tmp_path: Path, authority: certificates.Authority, ports: dict[str, str]
) -> None:
    data = tmp_path / "data"
    with join_server(authority) as served:
        file = run(data, served.address, token_of(authority), ports)
        assert run(data, served.address, token_of(authority), ports) == file
        first, again = served.asked
        assert (first.has_joined, again.has_joined, again.token == first.token) == (False, True, False)
        assert SigningRequest.parse(again.certificate_request.encode()).key_digest == (
            SigningRequest.parse(first.certificate_request.encode()).key_digest
        )
        before = content(data)
        # This also holds with a newer token, because a token is meant for an empty directory.
        anew = Token("node-4", bytes(32), token_of(authority).authority, is_tls=True)
        for token in (token_of(authority), anew):
            served.refusals = [Refuse("MEMBERSHIP_ENDED")]
            with pytest.raises(JoinFailed, match=r"can no longer be used: .* permanently removed.* an empty --data"):
                run(data, served.address, token, ports)
        for passing in (Refuse("SHUTTING_DOWN"), Refuse("TOKEN_UNKNOWN"), Bare(grpc.StatusCode.UNIMPLEMENTED)):
            served.refusals = [passing]
            assert run(data, served.address, token_of(authority), ports) == file
        assert content(data) == before
        assert token_of(authority).text not in {each.token for each in served.asked[1:]}


def test_a_joined_node_starts_if_the_cluster_is_down(
    tmp_path: Path, authority: certificates.Authority, ports: dict[str, str]
) -> None:
    with join_server(authority) as served:
        file = run(tmp_path / "data", served.address, token_of(authority), ports)
        before = content(tmp_path / "data")
        assert run(tmp_path / "data", f"127.0.0.1:{free_port()}", token_of(authority), ports) == file
        assert (len(served.asked), content(tmp_path / "data")) == (1, before)
        other = Token("node-5", SECRET, token_of(authority).authority, is_tls=True)
        with pytest.raises(SettingsError, match="data directory of node-4, the token is for node-5"):
            run(tmp_path / "data", served.address, other, ports)
        strangers = Token("node-4", SECRET, b"\7" * 32, is_tls=True)
        for foreign in (strangers, token_of(None)):
            with pytest.raises(SettingsError, match="in the cluster bank, the token is for another cluster"):
                run(tmp_path / "data", served.address, foreign, ports)
        assert (len(served.asked), content(tmp_path / "data")) == (1, before)


def test_all_membership_calls_share_one_deadline(
    tmp_path: Path, authority: certificates.Authority, ports: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with join_server(authority) as served:
        file = run(tmp_path / "data", served.address, token_of(authority), ports)
        served.authority_questions = 0
        # On this clock, the first reply uses up the whole timeout.
        clock = SimpleNamespace(monotonic=lambda: served.authority_questions * calls.ASK_AGAIN_S_MAX)
        monkeypatch.setattr(calls, "time", clock)
        assert run(tmp_path / "data", served.address, token_of(authority), ports) == file
        assert (served.authority_questions, len(served.asked)) == (1, 1)


def test_an_unfinished_join_prevents_a_standalone_start(
    tmp_path: Path, authority: certificates.Authority, ports: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in [name for name in os.environ if name.startswith("TALLYMQ_")]:
        monkeypatch.delenv(name)
    data = tmp_path / "data"
    with JoiningFiles(data).held():
        JoiningFiles(data).load_or_make_key()
    before = content(data)
    config = tmp_path / "own.toml"
    config.write_text(f'data = "{data}"\n')
    for arguments in (["--data", str(data)], ["--config", str(config)]):
        with pytest.raises(SettingsError, match="holds an unfinished join"):
            read_settings(arguments)
    assert content(data) == before
    with join_server(authority) as served:
        run(data, served.address, token_of(authority), ports)
    assert read_settings(["--data", str(data)]).node == "node-4"
