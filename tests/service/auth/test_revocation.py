"""The certificates of nodes that have left are refused, also once another node has their name."""

import asyncio
import time

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from tallymq.proto import certificates
from tallymq.raftlog.transport.links import EmptyRoster
from tallymq.service.auth.authority import key_digest_of
from tallymq.service.auth.revocation import Revocations, validity_ms
from tallymq.service.controllers import registry
from tallymq.txn.model.answers import NodeInfo, OperationInfo
from tallymq.txn.model.types import NodeStage, OperationKind, OperationStage
from tallymq.txn.queries.revocations import Revocation, revocations_of
from tests.raftlog.node import linked as peers
from tests.service.gateway.linked import as_peer, as_server, linked
from tests.support.service.running import error_info, running
from tests.support.service.tls import HOUR_AGO_MS, der_of, route
from tests.support.waiting import until

pytestmark = pytest.mark.sample(1, rest="long")


def operation(number, text):
    """Parse KIND NODE[>BY] STAGE. Operation N begins at 10 N and ends at 10 N + 5."""
    kind, names, stage = text.split()
    node, _, by = names.partition(">")
    waits_for, stage = ("n", "running") if stage == "waiting" else ("", stage)
    ended_ms = 0 if stage in ("running", "cancelling") else 10 * number + 5
    kind, stage = OperationKind[kind.upper()], OperationStage[stage.upper()]
    return OperationInfo(number, kind, node, by, "", 10 * number, stage, ended_ms, "", "", "", waits_for)


@pytest.mark.parametrize(
    ("history", "stage", "before_ms"),
    [
        ("add n done", "joined", None),
        ("remove n running", "leaving", None),
        ("remove n cancelled", "joined", None),
        ("remove n done", "removed", 15),
        ("replace n>m done", "removed", 15),
        ("remove n done, add n waiting", "waiting", 15),
        ("remove n done, add n failed, add n done", "joined", 15),
        ("remove n done, replace m>n done", "joined", 15),
        ("remove n done, add n done, remove n done", "removed", 35),
        ("add n failed, add n done", "joined", None),
        ("add n cancelled, add n done", "joined", 15),
        ("replace n>n waiting", "waiting", None),
        ("replace n>n failed", "joined", None),
        ("replace n>n cancelled", "joined", None),
        ("replace n>n running", "joined", 10),
        ("replace n>n done, remove n cancelled", "joined", 10),
        ("replace n>n cancelled, add n done", "joined", 15),
    ],
)
def test_certificates_are_revoked_up_to_when_their_node_left(history, stage, before_ms):
    operations = [operation(number, text) for number, text in enumerate(history.split(", "), start=1)]
    node = NodeInfo("n", NodeStage[stage.upper()], "", "", "", 0, 0, 0, b"key")
    expected = before_ms and Revocation(before_ms, b"" if stage == "removed" else b"key")
    assert revocations_of([node], operations[::-1]).get("n") == expected


def test_a_successor_is_known_by_its_key_or_by_a_later_certificate(authority):
    old, other = der_of(authority.issue("n")), der_of(authority.issue("m"))
    revoked = Revocations({"n": Revocation(HOUR_AGO_MS)})
    assert [revoked.is_revoked(each) for each in (old, other, der_of(authority.issue("n", age_days=0)))] == [1, 0, 0]
    key = key_digest_of(x509.load_der_x509_certificate(old).public_key())
    joined = Revocations({"n": Revocation(HOUR_AGO_MS, key)})
    assert not joined.is_revoked(old)
    assert revoked.merged(joined) == joined.merged(revoked) == joined.merged(Revocations()) == joined


async def test_a_node_loads_revocations_although_a_restore_left_no_operations(tmp_path, monkeypatch):
    monkeypatch.setattr(registry, "revocations", lambda view: {"n": Revocation(HOUR_AGO_MS)})
    async with running(tmp_path, instant=True) as node:
        assert node.node.parts.cluster.revocations.covers("n", 0)


def test_backdating_does_not_count_as_age(authority):
    before_ms = int(time.time()) * 1_000
    own = certificates.leaf(
        authority.certificate, authority.key, ec.generate_private_key(ec.SECP256R1()).public_key(), "n", ()
    )
    assert before_ms <= validity_ms(own.public_bytes(Encoding.PEM))[0] <= time.time() * 1_000
    assert validity_ms(b"damaged") == (0, 0)


@pytest.mark.parametrize("gone", ["n1", "n2"])
async def test_a_revoked_peer_is_dropped_and_refused_until_it_has_a_new_certificate(authority, gone):
    class Trusting(EmptyRoster):
        def is_newcomer(self, greeting):
            return True

    both = peers.members("n1", "n2")
    nodes = {name: peers.Node(peers.settings_of(name, both, authority.issue(name))) for name in ("n1", "n2")}
    removed, (member,) = nodes.pop(gone), nodes.values()
    member.links.roster, revoked = Trusting(), Revocations({gone: Revocation(HOUR_AGO_MS)})
    async with peers.running(member, removed):
        await until(lambda: member.links.connected)
        member.links.revoke(revoked.is_revoked, leaving={gone})
        assert member.links.connected, "it has yet to get its removal notice"
        member.links.revoke(revoked.is_revoked, leaving=())
        await until(lambda: member.links.refused_count)
        assert member.ear.connections == [f"+{gone}", f"-{gone}"]
    member, successor = peers.Node(member.settings), peers.settings_of(gone, both, authority.issue(gone, age_days=0))
    member.links.revoke(revoked.is_revoked, leaving=())
    async with peers.running(member, peers.Node(successor)):
        await until(lambda: member.links.connected)


@pytest.mark.parametrize("is_shared", [True, False])
async def test_a_removed_node_is_no_client_of_a_node_or_a_gateway(tmp_path, authority, is_shared):
    clients = authority if is_shared else type(authority)(tmp_path / "clients")
    server = as_server(clients.issue("server"), client_ca=clients.path)
    old, new = clients.issue("node-2"), clients.issue("node-2", "new", age_days=0)
    upstream = clients.issue("upstream")
    for_gateway = as_peer(authority.issue("gateway-1", is_gateway=True)) | server | {"upstream_ca": str(clients.path)}
    for_gateway |= {"upstream_certificate": str(upstream.certificate), "upstream_key": str(upstream.key)}
    async with (
        running(tmp_path, instant=True, **as_peer(authority.issue("node-1")), **server) as node,
        linked(node.node.address, **for_gateway) as front,
    ):
        node.node.parts.cluster.revocations = Revocations({"node-2": Revocation(HOUR_AGO_MS)})
        for address in (node.node.address, front.gateway.address):
            await route(address, new)
            (outcome,) = await asyncio.gather(route(address, old), return_exceptions=True)
            error = error_info(outcome).reason if isinstance(outcome, grpc.aio.AioRpcError) else None
            assert error == ("UNAUTHENTICATED" if is_shared else None)


@pytest.mark.long
async def test_a_gateway_does_not_link_to_a_revoked_node(tmp_path, authority):
    async with (
        running(tmp_path, instant=True, **as_peer(authority.issue("node-1"))) as node,
        linked(node.node.address, **as_peer(authority.issue("gateway-1", is_gateway=True))) as front,
    ):
        node.node.parts.cluster.revocations = Revocations({"node-1": Revocation(HOUR_AGO_MS)})
        await node.create_topic()
        await until(lambda: any("revoked" in str(each) for each in front.gateway._links.failures.values()))
        assert not front.gateway._links.nodes
