"""The command line's credential: its sources in order of precedence, and where it may be sent."""

import asyncio
from functools import partial

import pytest

from tallymq.admin import AccessKey
from tallymq.cli.context_file import contexts_path
from tallymq.cli.exits import Exit
from tallymq.proto import admin_pb2
from tests.cli.canned import Refuse, canned_server
from tests.service.core.identity.support import Users
from tests.support.service.running import running
from tests.support.tcp_proxy import serve_name

KEY = f"TMQ{'A' * 16}:{'5ec2e7' * 10}"


async def test_the_flag_wins_over_the_environment_and_that_over_the_context(bare_cli, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))

    async def run(*words):
        outcome = await asyncio.to_thread(bare_cli, *words, "-o", "json")
        assert outcome.code == 0, outcome.err
        return outcome

    async with running(tmp_path, instant=True) as node:
        await node.create_topic("orders", 1)
        users = Users(node)
        for name in ("ann", "bob", "eve"):
            (tmp_path / name).write_text(await users.add_key(name))
        await users.enforce()
        ann, bob, eve = (str(tmp_path / name) for name in ("ann", "bob", "eve"))
        await run("context", "add", "own", "--use", "--server", str(node.node.address), "--credential-file", ann)
        assert (tmp_path / "ann").read_text() not in contexts_path().read_text()
        assert '"ann"' in (await run("auth", "whoami")).out
        await run("message", "publish", "orders", "hello")
        monkeypatch.setenv("TALLYMQ_CREDENTIAL", (tmp_path / "bob").read_text())
        assert '"bob"' in (await run("auth", "whoami")).out
        assert '"eve"' in (await run("auth", "whoami", "--credential-file", eve)).out
        monkeypatch.delenv("TALLYMQ_CREDENTIAL")
        monkeypatch.setenv("TALLYMQ_CREDENTIAL_FILE", bob)
        assert '"bob"' in (await run("auth", "whoami")).out


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("output", ["table", "json"])
async def test_the_saved_output_of_user_create_is_a_credential_file(bare_cli, tmp_path, output):
    async with running(tmp_path, instant=True) as node:
        run = partial(asyncio.to_thread, bare_cli, "--server", str(node.node.address))
        (tmp_path / "key").write_text((await run("user", "create", "ann", "-o", output)).out)
        assert "ann" in (await run("auth", "whoami", "--credential-file", str(tmp_path / "key"))).out


@pytest.mark.parametrize("words", [("topic", "list"), ("user", "create", "ann", "--signing")])
def test_a_secret_is_not_sent_to_another_host_in_plaintext(bare_cli, server, monkeypatch, words):
    # The other host is played by a second server on loopback, under a name that does not count as local.
    serve_name(monkeypatch, "nodes.example", lambda _: ["::ffff:127.0.0.1"])
    monkeypatch.setattr("tallymq._base.credential.is_local", lambda host: host == "127.0.0.1")
    if "--signing" not in words:
        monkeypatch.setenv("TALLYMQ_CREDENTIAL", KEY)
    with canned_server() as other:
        address = other.address.replace("127.0.0.1", "nodes.example")
        direct = bare_cli("--server", address, *words)
        for call in ("ListTopics", "CreateUser"):
            server.will(call, Refuse("NOT_LEADER", leader_address=address))
        redirected = bare_cli("--server", server.address, "--timeout", "600ms", *words)
    assert (direct.code, redirected.code, dict(other.asked)) == (Exit.USAGE, Exit.UNAVAILABLE, {})
    assert all("only over TLS or loopback" in outcome.err for outcome in (direct, redirected))


def test_a_secret_in_place_of_its_file_is_not_repeated(bare_cli):
    for words in (("topic", "list"), ("context", "add", "own")):
        outcome = bare_cli(*words, "--server", "127.0.0.1:1", "--credential-file", KEY)
        assert (outcome.code, KEY[20:] in outcome.err) == (Exit.USAGE, False)


def test_a_key_whose_expiry_an_older_server_ignores_is_deleted_again(tallymq, server, monkeypatch):
    monkeypatch.setattr(AccessKey, "generate", lambda: AccessKey("TMQ" + "A" * 16, "secret"))
    for call in ("AddUserKey", "DeleteUserKey"):
        server.will(call, admin_pb2.UserReply(user={"name": "ann", "keys": [{"key_id": "TMQ" + "A" * 16}]}))
    done = tallymq("user", "add-key", "ann", "--expires-after", "1d")
    assert (done.code != 0, done.out, "without its expiry" in done.err) == (True, "", True)
    assert [each.key_id for each in server.asked["DeleteUserKey"]] == ["TMQ" + "A" * 16]
