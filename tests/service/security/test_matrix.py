"""Every operation, for every kind of caller, on a leader, through a follower and through a gateway."""

from base64 import b64encode
from dataclasses import replace

import psutil
import pytest

from tallymq.service.core.simple.tokens import Tokens
from tallymq.service.fronts.http.guard import SUPERVISOR_HEADER
from tests.service.core.identity.support import Issuer
from tests.service.security.calls import fetch
from tests.service.security.rows import BODY, MESSAGING, PREPARE, ROWS, messages, routes_of
from tests.service.security.world import PATHS, bearer, running_world
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long
CALLERS = ("anonymous", "bad credential", "other tenant", "no grant", "granted", "administrator")
JWT = "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJyb290In0.Y2FuYXJ5LXNpZ25hdHVyZQ"


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    with running_world(tmp_path_factory.mktemp("security")) as running:
        yield running


def expected(row, caller):
    if caller == "bad credential" or (caller == "anonymous" and not row.is_open):
        return "UNAUTHENTICATED"
    if caller == "administrator" and any(each.startswith("decide") for each in row.grants):
        # An administrator decides only by forcing, which is audited.
        return "PERMISSION_DENIED"
    if row.grants and caller in ("other tenant", "no grant"):
        return row.hidden if row.hidden and caller == "other tenant" else "PERMISSION_DENIED"
    return row.allowed


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.sample(1)
def test_each_caller_gets_what_its_grants_allow(world, path):
    wrong = []
    for row in ROWS:
        for caller in CALLERS:
            wanted, credential = expected(row, caller), world.credentials[row.grants if caller == "granted" else caller]
            for front, (result, text) in world.results(path, row, credential, expects_error=wanted != "OK").items():
                others = text.replace("acme/nobody", "") if caller in ("other tenant", "no grant") else ""
                if result != wanted or (result == "OK" and "acme" in others):
                    wrong.append(f"{row.rpc} by {front} as {caller}: {result} instead of {wanted}: {text[:200]}")
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.sample(1)
def test_another_tenant_cannot_tell_what_exists(world, path):
    real, tokens = world.names, Tokens("tests")
    renamed = {"topic": "acme/ghost1", "group": "acme/ghost2", "producers": "acme/ghost3", "user": "acme/ghost4"}
    ghost = replace(real, **renamed, receipt=tokens.receipt(renamed["group"], renamed["topic"], 0, 1, 0))
    wrong = []
    for row in [each for each in ROWS if each.grants and each.rpc != "Messaging.Subscribe"]:
        existing, missing = (str(world.results(path, row, world.credentials["other tenant"], n)) for n in (real, ghost))
        for field, name in renamed.items():
            missing = missing.replace(name, getattr(real, field))
        if existing != missing:
            wrong.append(f"{row.rpc}: {existing[:250]} but {missing[:250]}")
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("path", PATHS)
def test_a_client_cannot_name_its_own_principal(world, path):
    names = ("principal", "tallymq-principal", "x-auth-request-user", "x-remote-user", "x509_common_name")
    claims = [*((name, "root") for name in names), (SUPERVISOR_HEADER.lower(), "secret root 127.0.0.1 https")]
    (row,) = [each for each in ROWS if each.rpc == "Admin.ListNodes"]
    key_id = world.credentials["administrator"].partition(":")[0]
    for credential in ("", "root", key_id, f"{key_id}:", JWT, "tallymq:node"):
        found = world.results(path, row, credential, claims=claims)
        assert {result for result, _ in found.values()} == {"UNAUTHENTICATED"}
    found = world.results(path, row, world.credentials["no grant"], claims=claims)
    assert {result for result, _ in found.values()} == {"PERMISSION_DENIED"}


def records(world, **filters):
    page = world.ask("Admin.ListAuditRecords", limit=1_000, **filters)
    return [*page.records, *(records(world, **filters | {"after": page.next}) if page.next else ())]


def test_changes_and_denials_on_any_node_reach_the_audit_log(world):
    names = world.names
    prepared = world.ask("Broker.Prepare", ROWS[1].grants, producer_group=names.producers, **messages(names))
    world.lead(1, "node-3")
    try:
        world.ask("Admin.DecideTransaction", transaction_id=bytes.fromhex(prepared.id), operator="o", reason="why")
    finally:
        world.lead(1, "node-1")
    forced = wait_for("its result", lambda: [r for r in records(world) if '"why"' in r.detail and r.result == "OK"])
    assert [(r.user, r.source, r.node, r.resource) for r in forced] == [
        ("root", "127.0.0.1", "node-3", names.producers)
    ]
    transfers = {"action": "transfer_shard", "user": "root"}
    wait_for("both transfers", lambda: {"node-1", "node-3"} <= {each.node for each in records(world, **transfers)})
    for path in PATHS:
        world.results(path, ROWS[0], world.credentials["bad credential"])
    wait_for("failed logins", lambda: {"node-1", "node-2"} <= {each.node for each in records(world, action="login")})
    assert not {each.user for each in records(world, denied=False)} & {"globex/admin", "acme/nobody"}


def send_canaries(world, path):
    """Send valid and invalid credentials, and bodies in malformed requests. Return the further secrets among them."""
    key, wrong_key = world.credentials["administrator"], world.credentials["bad credential"]
    tokens = [world.issuer.token(), world.issuer.token(exp=1), world.issuer.token(aud="other"), Issuer().token()]
    for credential in (*tokens, wrong_key, key.partition(":")[2]):
        assert "OK" not in {result for result, _ in world.results(path, ROWS[0], credential).values()}
    basic, port = b64encode(wrong_key.encode()).decode(), world.servers[path].metrics_port
    (route,) = [each for each in routes_of("Broker.Send") if each.body is not bytes]
    for body, headers in (
        (f'{{"messages": [{{"body": "{BODY}"', bearer(key)),
        (f'{{"messages": "{BODY}"}}', bearer(key)),
        (f'{{"messages": [{{"topic": "acme/none", "body": "{BODY}"}}]}}', bearer(key)),
        (BODY, {"authorization": f"Basic {basic}"}),
    ):
        status, text = fetch(port, route.method, route.path, body, dict(headers))
        assert status >= 400
        world.texts.append(text)
    return [basic, *(part for token in tokens for part in token.split(".")[1:])]


def test_no_secret_token_or_body_is_in_a_log_metric_error_audit_record_or_process_listing(world):
    added = world.ask("Admin.AddNode", node="node-5")
    world.ask("Admin.CancelOperation", operation=added.operation.operation)
    sent = [secret for path in PATHS for secret in send_canaries(world, path)]
    for row in MESSAGING:
        world.results("gateway", row, world.credentials[row.grants], expects_error=False)
    places = {"errors": "\n".join(world.texts), "audit log": str(records(world))}
    for server in (*world.cluster.nodes, world.gateway):
        process = psutil.Process(server.process.pid)
        places[f"log of {server.name}"] = server.log.read_text(errors="replace")
        places[f"pages of {server.name}"] = str([fetch(server.metrics_port, "GET", p) for p in ("/metrics", "/health")])
        places[f"process of {server.name}"] = str([each.cmdline() for each in (process, *process.children(True))])
    assert all(places.values())
    assert not any("Traceback" in text for text in places.values())
    assert '"debug"' in places["log of node-1"]
    canaries = [*world.secrets, *sent, BODY, BODY.encode().hex(), added.token, "canary-token", JWT.rpartition(".")[2]]
    assert [(place, each) for place, text in places.items() for each in canaries if each in text] == []


def test_a_trace_shows_only_the_topics_and_groups_that_the_caller_may_see(world):
    names = world.names
    (reader,) = [row.grants for row in ROWS if row.rpc == "Admin.TraceQueue"]
    half = {"topic": names.topic, "key": "traced", "body": b"x"}
    world.ask("Broker.Prepare", PREPARE, producer_group=names.producers, messages=[half], check_after_ms=3_600_000)
    for caller, wanted in (("administrator", (1, False)), (reader, (0, True)), ("other tenant", (0, False))):
        reply = world.ask("Admin.TraceTransactions", caller, shard=1, key="traced")
        assert (len(reply.messages), reply.has_hidden) == wanted
    assert not world.ask("Admin.TraceTransactions", "other tenant", shard=1, key=names.decided_id.hex()).ByteSize()
    reply = world.ask("Admin.TraceQueue", reader, topic=names.topic, key=names.decided_id.hex())
    assert (len(reply.messages[0].groups), reply.has_hidden) == (0, True)
    hidden = f"hidden-{names.topic}"
    world.ask("Admin.CreateTopic", "administrator", name=hidden, beside=names.topic)
    further = [{"topic": topic} for topic in (names.topic, hidden)]
    for caller, answered in (("administrator", 2), (reader, 1)):
        reply = world.ask("Admin.TraceQueue", caller, topic=names.topic, key="traced", further_queues=further)
        assert len(reply.further_replies) == answered
