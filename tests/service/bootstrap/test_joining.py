"""A joining node sends its secret only to its own cluster, and can be killed at any step."""

import io
import os
import ssl
import stat
import sys
from pathlib import Path

import grpc
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tallymq.proto import admin_pb2
from tallymq.service.auth.authority import Authority, SigningRequest
from tallymq.service.auth.tokens import Token
from tallymq.service.bootstrap import calls
from tallymq.service.bootstrap.calls import ClientFiles, JoinFailed
from tallymq.service.bootstrap.files import DirectoryUnusable, JoiningFiles
from tallymq.service.bootstrap.joining import join, parse_join_arguments
from tallymq.service.config.loading import load
from tallymq.service.config.settings import SettingsError
from tests.cli.canned import Bare, Garbled, Refuse
from tests.service.join_server import MEMBERS, content, join_server, run, token_of
from tests.support import certificates
from tests.support.command_line import read_settings
from tests.support.ports import free_port

pytestmark = pytest.mark.sample(1, rest="long")

FORMAT = (Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def test_a_machine_that_joined_has_all_that_a_node_needs(
    tmp_path: Path, authority: certificates.Authority, ports: dict[str, str]
) -> None:
    data = tmp_path / "new" / "data"
    with join_server(authority) as served:
        file = run(data, served.address, token_of(authority), ports)
    settings = load(file, {}, {})
    assert (settings.node, settings.cluster, settings.shards, settings.joins) == ("node-4", "bank", 3, True)
    assert (settings.data, settings.heartbeat_ms, settings.free_bytes_min) == (data, 200, 0)
    assert [(each.node, str(each.client), str(each.peer)) for each in settings.members] == MEMBERS
    assert (str(settings.listen), str(settings.listen_peers)) == (ports["listen"], ports["listen_peers"])
    assert settings.server_certificate == settings.peer_certificate
    assert settings.peer_ca is not None
    assert settings.peer_ca.read_bytes() == authority.path.read_bytes()
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in (data / "certificates").iterdir()}
    assert modes == {"node-key.pem": 0o600, "node.pem": 0o644, "ca.pem": 0o644}
    assert stat.S_IMODE(data.stat().st_mode) == 0o700
    assert token_of(authority).text.split(".")[2].encode() not in content(data)


def test_a_cluster_without_tls_is_joined_without_a_certificate(tmp_path: Path, ports: dict[str, str]) -> None:
    with join_server(None) as served:
        settings = load(run(tmp_path / "data", served.address, token_of(None), ports), {}, {})
    assert (settings.peer_certificate, settings.server_certificate, settings.cluster) == (None, None, "bank")
    assert served.asked[0].certificate_request, "the key says who used the token"
    known = (served.asked[0].format_version, served.asked[0].format_version_max)
    assert known == (1, 2), "an earlier cluster takes the first alone, one with `copies` the last"


def test_nodes_may_speak_tls_where_clients_do_not(
    tmp_path: Path, authority: certificates.Authority, ports: dict[str, str]
) -> None:
    with join_server(authority, tls=False) as served:
        settings = load(run(tmp_path / "data", served.address, token_of(authority, tls=False), ports), {}, {})
    assert settings.peer_certificate is not None
    assert settings.server_certificate is None


def test_another_cluster_never_receives_the_secret(
    tmp_path: Path, authority: certificates.Authority, ports: dict[str, str]
) -> None:
    other = certificates.Authority(tmp_path / "other")
    with join_server(other) as served:
        with pytest.raises(JoinFailed, match="another authority; the token was not sent"):
            run(tmp_path / "data", served.address, token_of(authority), ports)
        assert served.asked == []
        # An impostor can present the real CA's certificate, which is public.
        served.authority = Authority.open(authority.path, authority.key_path)
        with pytest.raises(JoinFailed, match="no node admitted this one"):
            run_briefly(tmp_path / "data", served.address, token_of(authority), ports)
        assert served.asked == []


@pytest.mark.parametrize("is_tls", [False, True])
def test_a_token_for_another_authority_is_never_spent(
    tmp_path: Path, authority: certificates.Authority, ports: dict[str, str], is_tls: bool
) -> None:
    """The connection is plaintext or trusts a CA from the command line. The token is mistyped or foreign."""
    token = token_of(certificates.Authority(tmp_path / "other"), tls=is_tls)
    with join_server(authority, tls=is_tls) as served:
        with pytest.raises(JoinFailed, match="another authority; the token was not sent"):
            run(tmp_path / "data", served.address, token, ports, ClientFiles(ca=authority.path if is_tls else None))
        assert served.asked == []


def run_briefly(
    data: Path, address: str, token: Token, options: dict[str, str], files: ClientFiles | None = None
) -> Path:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(calls, "ASK_S_MAX", 0.0)
        return run(data, address, token, options, files)


def test_a_given_ca_also_authenticates_the_cluster(
    tmp_path: Path, authority: certificates.Authority, ports: dict[str, str]
) -> None:
    other = certificates.Authority(tmp_path / "other")
    with join_server(authority) as served:
        with pytest.raises(JoinFailed, match="no node admitted this one"):
            run_briefly(tmp_path / "data", served.address, token_of(authority), ports, ClientFiles(ca=other.path))
        assert served.asked == []
        run(tmp_path / "data", served.address, token_of(authority), ports, ClientFiles(ca=authority.path))


def of_another_key(made: certificates.Authority) -> str:
    return made.issue("node-4").certificate.read_text()


CHANGED = {
    "another version": (b"\xa0\x03\x02\x01\x02", b"\xa0\x03\x02\x01\x42"),
    "another curve": (b"\x2a\x86\x48\xce\x3d\x03\x01\x07", b"\x2a\x86\x48\xce\x3d\x03\x01\x42"),
    "a name of bits": (b"\x0c\x06node-4", b"\x03\x06\0ode-4"),
}
"""Byte replacements in a certificate that the library detects only later, or never."""


def changed(pem: str, found: bytes, other: bytes) -> str:
    encoded = ssl.PEM_cert_to_DER_cert(pem)
    assert found in encoded
    return ssl.DER_cert_to_PEM_cert(encoded.replace(found, other))


@pytest.mark.parametrize(
    ("spoil", "why"),
    [
        ("another authority", "it has another authority"),
        ("an unreadable authority", "it has another authority"),
        ("nothing", "no valid certificate"),
        ("another version", "no valid certificate"),
        ("another curve", "no valid certificate"),
        ("a name of bits", "no valid certificate"),
        ("another key", "not for this node"),
        ("another name", "not for this node"),
        ("another signer", "was not signed by"),
    ],
)
def test_a_reply_for_another_node_is_rejected(
    tmp_path: Path, authority: certificates.Authority, ports: dict[str, str], spoil: str, why: str
) -> None:
    other = certificates.Authority(tmp_path / "other")
    asked: list[admin_pb2.JoinRequest]

    def spoiled(reply: admin_pb2.JoinReply) -> None:
        key = SigningRequest.parse(asked[0].certificate_request.encode()).public_key
        own, strange = (Authority.open(each.path, each.key_path) for each in (authority, other))
        if spoil == "another authority":
            reply.authority = other.path.read_text()
        elif spoil == "an unreadable authority":
            reply.authority = changed(reply.authority, *CHANGED["another version"])
        elif spoil == "nothing":
            reply.certificate = ""
        elif spoil in CHANGED:
            reply.certificate = changed(reply.certificate, *CHANGED[spoil])
        elif spoil == "another key":
            reply.certificate = of_another_key(authority)
        elif spoil == "another name":
            reply.certificate = own.sign(SigningRequest("node-1", key), [], "tallymq").decode()
        else:
            reply.certificate = strange.sign(SigningRequest("node-4", key), [], "tallymq").decode()

    with join_server(authority) as served:
        asked, served.spoil = served.asked, spoiled
        with pytest.raises(JoinFailed, match=why):
            run(tmp_path / "data", served.address, token_of(authority), ports)
        assert not JoiningFiles(tmp_path / "data").has_joined
        served.spoil = lambda reply: None
        assert run(tmp_path / "data", served.address, token_of(authority), ports).is_file()


def test_redirects_are_followed_and_transient_errors_retried(
    tmp_path: Path, authority: certificates.Authority, ports: dict[str, str]
) -> None:
    with join_server(authority) as follower, join_server(authority) as leader:
        follower.refusals = [Refuse("NOT_LEADER", leader.address)] * 9
        leader.refusals = [Refuse("SHUTTING_DOWN"), Bare(grpc.StatusCode.UNAVAILABLE)]
        run(tmp_path / "data", f"127.0.0.1:{free_port()},{follower.address}", token_of(authority), ports)
    assert len(leader.asked) == 3
    assert len({request.certificate_request for request in leader.asked}) == 1


@pytest.mark.parametrize("name", ["TOKEN_UNKNOWN", "TOKEN_EXPIRED", "TOKEN_USED", "NO_AUTHORITY"])
def test_a_token_that_is_refused_leaves_no_node(tmp_path: Path, ports: dict[str, str], name: str) -> None:
    with join_server(None) as served:
        served.refusals = [Refuse(name)]
        with pytest.raises(JoinFailed, match=served.refusals[0].row.hint[:20]):
            run(tmp_path / "data", served.address, token_of(None), ports)
        assert len(served.asked) == 1
    assert not JoiningFiles(tmp_path / "data").has_joined


def test_an_error_with_malformed_details_is_reported_by_its_status(tmp_path: Path, ports: dict[str, str]) -> None:
    with join_server(None) as served:
        served.refusals = [Garbled("TOKEN_UNKNOWN")]
        with pytest.raises(JoinFailed, match=f"answered {served.refusals[0].row.status}"):
            run(tmp_path / "data", served.address, token_of(None), ports)


class Killed(BaseException):
    """Simulates the process's death. It is a BaseException so that no handler catches it."""


@pytest.mark.parametrize("step", range(8))
def test_the_same_command_resumes_after_a_kill_at_any_step(
    tmp_path: Path, authority: certificates.Authority, ports: dict[str, str], monkeypatch: pytest.MonkeyPatch, step: int
) -> None:
    """The kills come before and after each file is installed: key, CA, certificate and settings."""
    done = 0
    replace = Path.replace

    def dying(self: Path, target: Path) -> Path:
        nonlocal done
        if done == step:
            done += 1
            raise Killed
        done += 1
        replace(self, target)
        if done == step:
            raise Killed
        done += 1
        return target

    with join_server(authority) as served:
        monkeypatch.setattr(Path, "replace", dying)
        with pytest.raises(Killed):
            run(tmp_path / "data", served.address, token_of(authority), ports)
        monkeypatch.setattr(Path, "replace", replace)
        file = run(tmp_path / "data", served.address, token_of(authority), ports)
        keys = {SigningRequest.parse(each.certificate_request.encode()).key_digest for each in served.asked}
    assert len(keys) == 1
    assert load(file, {}, {}).node == "node-4"
    assert not list((tmp_path / "data").rglob("*.draft"))


def test_local_errors_are_reported_before_the_token_is_spent(
    tmp_path: Path, authority: certificates.Authority, ports: dict[str, str]
) -> None:
    strange = tmp_path / "strange"
    strange.mkdir()
    (strange / "photo.jpeg").write_bytes(b"")
    with join_server(authority) as served:
        cases = [
            (strange, {}, token_of(authority), r"holds other files \(photo.jpeg\)"),
            (tmp_path / "data", {"listen": served.address}, token_of(authority), "the port is in use"),
            (tmp_path / "data", {"listen_mqtt": served.address}, token_of(authority), "listen_mqtt .* in use"),
            (tmp_path / "data", {"listen": "0.0.0.0:7070"}, token_of(authority), "use --listen to set the address"),
            (tmp_path / "data", {"listen_peers": "127.0.0.1:0"}, token_of(authority), "use --listen-peers"),
            (tmp_path / "data", {"node": "node-5"}, token_of(authority), "the token is for node-4"),
            (tmp_path / "data", {"processes": "3"}, token_of(authority), "a token admits one node"),
            (tmp_path / "data", {"cluster": "tellers"}, token_of(authority), "the cluster sets it"),
            (tmp_path / "data", {"heartbeat_ms": "no"}, token_of(authority), "option heartbeat_ms"),
            (tmp_path / "data", {"listen_peers": "10.0.0.4:7071"}, token_of(None), "pass --insecure"),
        ]
        for data, options, token, why in cases:
            with pytest.raises(SettingsError, match=why):
                run(data, served.address, token, ports | options)
        assert served.asked == []
    assert [path.name for path in strange.iterdir()] == ["photo.jpeg"]


def test_a_freshly_formatted_disk_counts_as_empty(tmp_path: Path) -> None:
    """A new ext4 file system contains this folder."""
    (tmp_path / "lost+found").mkdir()
    files = JoiningFiles(tmp_path)
    with files.held():
        files.load_or_make_key()
    assert files.key.is_file()


def test_two_processes_do_not_join_in_one_directory(
    tmp_path: Path, authority: certificates.Authority, ports: dict[str, str]
) -> None:
    with join_server(authority) as served, JoiningFiles(tmp_path / "data").held():
        with pytest.raises(SettingsError, match="another process uses"):
            run(tmp_path / "data", served.address, token_of(authority), ports)
        assert served.asked == []


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("TALLYMQ_COPIES", "4"),
        ("TALLYMQ_REPLICATION_FACTOR", "4"),
        ("TALLYMQ_SHARDS", "8"),
        ("TALLYMQ_CLUSTER", "tellers"),
    ],
)
def test_cluster_settings_cannot_be_set_by_variables(tmp_path: Path, variable: str, value: str) -> None:
    told = {variable: value, "TALLYMQ_DATA": str(tmp_path / "data")}
    with pytest.raises(SettingsError, match=f"{variable}: the cluster sets it"):
        join(parse_join_arguments("127.0.0.1:1", token_of(None).text, ClientFiles(), told, {}))


@pytest.mark.parametrize(
    ("where", "token", "why"),
    [("nowhere", "", "--join nowhere"), ("127.0.0.1:1", "tallymq1.x", "--token"), ("127.0.0.1:1,,", "", "--join")],
)
def test_an_invalid_command_line_is_rejected(where: str, token: str, why: str) -> None:
    with pytest.raises(SettingsError, match=why):
        parse_join_arguments(where, token or token_of(None).text, ClientFiles(), {}, {})


def test_a_foreign_key_is_not_used(tmp_path: Path) -> None:
    files = JoiningFiles(tmp_path / "data")
    with files.held():
        key = files.load_or_make_key()
        assert isinstance(key, ec.EllipticCurvePrivateKey)
        assert files.load_or_make_key().private_numbers() == key.private_numbers()
        files.key.write_bytes(rsa.generate_private_key(65_537, 2048).private_bytes(*FORMAT))
        with pytest.raises(DirectoryUnusable, match="not a key generated by --join"):
            files.load_or_make_key()


def test_the_program_joins_and_later_runs_by_its_data_directory_alone(
    tmp_path: Path, authority: certificates.Authority, ports: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in [name for name in os.environ if name.startswith("TALLYMQ_")]:
        monkeypatch.delenv(name)
    data = str(tmp_path / "data")
    listen = [part for key, address in ports.items() for part in ("--" + key.replace("_", "-"), address)]
    monkeypatch.setattr(
        sys, "stdin", io.TextIOWrapper(io.BytesIO(f"{token_of(authority).text}\r\n".encode("utf-8-sig")))
    )
    with join_server(authority) as served:
        first = read_settings(["--join", served.address, "--token", "-", "--data", data, *listen])
    assert (first.node, first.cluster, str(first.listen_peers)) == ("node-4", "bank", ports["listen_peers"])
    assert read_settings(["--data", data]) == first
    assert (
        read_settings(["--join", served.address, "--token", token_of(authority).text, "--data", data, *listen]) == first
    )
    monkeypatch.setenv("TALLYMQ_DATA", data)
    assert read_settings([]) == first
    for wrong, why in (([], "--token"), (["--token", "t", "--config", "x.toml"], "leave out --config")):
        with pytest.raises(SettingsError, match=why):
            read_settings(["--join", served.address, *wrong])
