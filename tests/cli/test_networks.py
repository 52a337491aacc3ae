"""The command line behind proxies and port mappings, and with unreliable name servers."""

import socket
import threading
from contextlib import closing

import pytest

from tallymq._transport.dial import split_address
from tallymq.cli.command import Run
from tallymq.proto import admin_pb2 as admin
from tests.cli.canned import Canned, Refuse, canned_server
from tests.support.cli.outcome import Tallymq
from tests.support.ports import free_port
from tests.support.tcp_proxy import TcpProxy, serve_name

NAME = "nodes.example"
TOPICS = admin.ListTopicsReply()


@pytest.mark.parametrize("noticed_by", ["idleness", "a ping"])
def test_a_connection_that_a_proxy_forgot_is_replaced(
    server: Canned, noticed_by: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallymq.cli.admin.IDLE_S", 0.0 if noticed_by == "idleness" else 600.0)
    for name in ("PING_AFTER_S", "PING_TIMEOUT_S"):
        monkeypatch.setattr(f"tallymq._transport.keepalive.{name}", 600.0 if noticed_by == "idleness" else 0.5)
    server.will("ListTopics", TOPICS)
    with TcpProxy(server.address) as proxy, closing(Run()) as run:
        run.settings |= {"server": (proxy.address,), "timeout": 30_000}
        run.reader.list_topics()
        proxy.forget()
        assert run.reader.list_topics() == []


def test_a_server_that_accepts_but_stays_silent_is_passed_over(
    bare_cli: Tallymq, server: Canned, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallymq._transport.servers.CONNECT_TIMEOUT_S", 0.2)
    server.will("ListTopics", TOPICS)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert bare_cli("--server", f"127.0.0.1:{silent.getsockname()[1]},{server.address}", "topic", "list").code == 0


@pytest.mark.parametrize("ips", [["127.0.0.2", "127.0.0.1"], ["::1", "127.0.0.2", "127.0.0.1"]])
@pytest.mark.needs_linux
def test_a_silent_address_of_a_name_is_passed_over(
    bare_cli: Tallymq, server: Canned, ips: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    serve_name(monkeypatch, NAME, lambda _: ips)
    server.will("ListTopics", TOPICS)
    port = split_address(server.address)[1]
    with socket.create_server(("127.0.0.2", port)):
        assert bare_cli("--server", f"{NAME}:{port}", "topic", "list").code == 0


def test_a_hanging_lookup_ends_with_the_timeout(bare_cli: Tallymq, monkeypatch: pytest.MonkeyPatch) -> None:
    released = threading.Event()
    serve_name(monkeypatch, NAME, lambda _: (released.wait(60), [])[1])
    failed = bare_cli("--server", NAME, "--timeout", "200ms", "topic", "list")
    released.set()
    assert (failed.code, "the name server does not answer" in failed.err) == (5, True)


def test_an_unreachable_leader_names_the_setting(tallymq: Tallymq, server: Canned) -> None:
    hidden = f"127.0.0.1:{free_port()}"
    server.will("CreateTopic", Refuse("NOT_LEADER", leader_address=hidden))
    failed = tallymq("topic", "create", "transfers", "--timeout", "1s", "-o", "json")
    assert failed.error["message"] == f"The leader cannot be reached at {hidden} (connection refused)."
    assert ("`advertise`" in failed.error["hint"], failed.error["definite"]) == (True, True)


def test_a_leader_that_advertises_a_wildcard_is_tried_at_the_host_that_answered(
    tallymq: Tallymq, server: Canned
) -> None:
    with canned_server() as leader:
        server.will("ListTopics", Refuse("NOT_LEADER", leader_address=leader.address.replace("127.0.0.1", "0.0.0.0")))
        leader.will("ListTopics", TOPICS)
        assert tallymq("topic", "list").code == 0
    failed = tallymq("topic", "list", "--timeout", "600ms")
    assert f"cannot be reached at {leader.address}" in failed.err


def test_nodes_hidden_by_a_port_mapping_name_the_setting(tallymq: Tallymq, server: Canned) -> None:
    nodes = [admin.NodeStatus(node=name, client_address=f"127.0.0.1:{free_port()}") for name in ("a", "b")]
    server.will("GetNode", admin.GetNodeReply(node=nodes[0], cluster="ours"))
    server.will("ListNodes", admin.ListNodesReply(nodes=nodes))
    server.will("ListShards", admin.ListShardsReply())
    assert tallymq("node", "list", "-o", "json").out.count("`advertise`") == 1


@pytest.mark.parametrize("form", ["tally://{0}", "tally://{0},{0}/", "\u00a0tally://{0}, tally://{0}"])
def test_a_url_is_accepted_as_the_server(
    bare_cli: Tallymq, server: Canned, form: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.will("ListTopics", TOPICS)
    assert bare_cli("--server", form.format(server.address), "topic", "list").code == 0
    monkeypatch.setenv("TALLYMQ_SERVER", form.format(server.address))
    assert bare_cli("topic", "list").code == 0
