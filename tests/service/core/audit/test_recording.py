"""What a node writes to the audit log, and who may read it."""

import logging

import grpc
import pytest
import structlog
from structlog.testing import capture_logs

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.messaging_pb2 import ClaimFilterRequest
from tallymq.raftlog.errors import Overloaded
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.admin.access import audit as listing
from tallymq.service.core.admin.access.audit import AuditFilter
from tallymq.service.core.audit import denials, outbox
from tallymq.service.core.errors import Error, Refused
from tallymq.txn.model.access import AccessKey, AuthMode, Grant
from tallymq.txn.model.commands import ChangeGrants, CreateTopic, Decide, RecordAudit, SetAuthMode
from tests.service.core.identity.support import Users
from tests.support.operations import admin_of
from tests.support.service.access import flushed, stored
from tests.support.service.checks import id_of, prepare
from tests.support.service.running import SECONDS, error_info, running
from tests.support.waiting import until

ROOT = Principal("root")


def summary(records):
    return [(each.action, each.resource, each.detail, each.result) for each in records]


async def force(node):
    request = pb.DecideTransactionRequest(transaction_id=id_of(0), operator="ann", reason='a "typo"')
    await node.admin.DecideTransaction(request, timeout=SECONDS)


async def test_a_change_is_recorded_before_its_command_and_then_with_its_result(instant):
    await instant.create_topic("orders", 2)
    written = [each for each in instant.host.shards[0].commands if isinstance(each, RecordAudit | CreateTopic)]
    assert [each.records[0].result if isinstance(each, RecordAudit) else "" for each in written] == [
        "STARTED",
        "",
        "OK",
    ]
    await instant.admin.UpdateTopic(pb.UpdateTopicRequest(name="orders", retention_bytes=0, max_rate=5))
    await instant.admin.UpdateGroup(pb.UpdateGroupRequest(name="g", create=True, options={"paused": True}))
    await instant.admin.UpdateGroup(pb.UpdateGroupRequest(name="g", options={"paused": False}))
    await instant.admin.DeleteTopic(pb.DeleteTopicRequest(name="orders"))
    assert summary(stored(instant)) == [
        ("create_topic", "orders", "queue_count=2", "OK"),
        ("update_topic", "orders", "retention_bytes=0 max_rate=5", "OK"),
        ("update_group", "g", "paused=true create=true", "OK"),
        ("update_group", "g", "paused=false", "OK"),
        ("delete_topic", "orders", "", "OK"),
    ]
    assert {(each.user, each.source, each.node) for each in stored(instant)} == {("", "127.0.0.1", "node-1")}


async def test_repeats_dry_runs_invalid_requests_and_redirects_leave_no_record(instant):
    async def start_program():
        await instant.create_topic("orders")
        for topic in ("", "orders"):
            await instant.admin.PutGroup(pb.PutGroupRequest(name="g", topic=topic, settings={"attempts_max": 3}))

    await start_program()
    before = stored(instant)
    await start_program()
    await instant.admin.UpdateTopic(pb.UpdateTopicRequest(name="orders", queue_count=8, dry_run=True))
    for name, leader in (("not a name", "node-1"), ("other", "node-2")):
        instant.host.lead(0, leader)
        with pytest.raises(grpc.aio.AioRpcError):
            await instant.create_topic(name)
    assert (len(before), stored(instant), instant.node.parts.access.audit.outbox.queued) == (3, before, 0)


async def test_a_change_of_the_metadata_is_refused_if_its_record_is(instant):
    await instant.create_topic("first")
    instant.host.shards[0].fail_next.append(Overloaded("a test"))
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await instant.create_topic("second")
    assert error_info(refused.value).reason == "OVERLOADED"
    assert instant.node.parts.cluster.find_topic("second") is None
    assert [each.resource for each in await flushed(instant)] == ["first"]


async def test_a_consumers_change_of_filter_is_recorded(instant):
    await instant.create_topic("orders")
    for _ in range(2):
        await instant.messaging.ClaimFilter(ClaimFilterRequest(consumer_group="g", topic="orders", tags="a"))
    assert summary(stored(instant)[1:]) == [("set_filter", "g", 'topic="orders" tags="a"', "OK")]


async def prepared_off_shard_0(node):
    """Prepare a transaction, and return its shard."""
    await node.host.shards[0].propose(CreateTopic("transfers", (1,), 1 << 40, 0))
    await node.create_topic(queue_count=1)
    await prepare(node, "a")
    return node.host.shards[1]


async def test_a_decision_on_another_shard_waits_for_its_record(instant, monkeypatch):
    shard, seen = await prepared_off_shard_0(instant), []

    def propose(command, bodies=(), propose=shard.propose):
        seen.extend([each.result for each in stored(instant)] if isinstance(command, Decide) else [])
        return propose(command, bodies)

    monkeypatch.setattr(shard, "propose", propose)
    await force(instant)
    (record,) = stored(instant)
    assert (seen, record.result, record.kind) == (["STARTED"], "OK", "producer_group")
    assert record.detail == f'transaction_id={id_of(0).hex()} commit=false operator="ann" reason="a \\"typo\\""'


async def test_without_a_leader_of_shard_0_a_decision_is_logged_and_stored_later(instant, monkeypatch):
    monkeypatch.setattr(outbox, "ELECTION_S", 0.01)
    await prepared_off_shard_0(instant)
    instant.host.lead(0, "")
    with capture_logs() as lines:
        await force(instant)
    assert [each["result"] for each in lines if each["event"] == "audit"] == ["STARTED", "OK"]
    assert all(each["id_str"] == str(each["id"]) for each in lines if each["event"] == "audit")
    assert stored(instant) == []
    instant.host.lead(0, "node-1")
    assert [(each.action, each.result) for each in await flushed(instant)] == [("decide_transaction", "OK")]


def refuse_records(node, monkeypatch):
    """Leave the disk without room for audit records."""
    shard = node.host.shards[0]

    def propose(command, bodies=(), propose=shard.propose):
        if isinstance(command, RecordAudit):
            raise Refused(Error.DISK_FULL)
        return propose(command, bodies)

    monkeypatch.setattr(shard, "propose", propose)


async def test_on_a_full_disk_records_wait_in_a_bounded_queue(instant, monkeypatch):
    monkeypatch.setattr(outbox, "QUEUED_MAX", 2)
    monkeypatch.setattr(outbox, "RETRY_S_MAX", 0.01)
    with monkeypatch.context() as patch, capture_logs() as lines:
        refuse_records(instant, patch)
        for name in "abc":
            await instant.create_topic(name)
    logged = [(each["resource"], each["result"]) for each in lines if each["event"] == "audit"]
    assert logged == [(name, result) for name in "abc" for result in ("STARTED", "OK")]
    assert not any(isinstance(each, RecordAudit) for each in instant.host.shards[0].commands)
    found = [(each.action, each.resource, each.count) for each in await flushed(instant)]
    assert found == [("create_topic", "a", 1), ("create_topic", "b", 1), ("drop_records", "", 1)]


async def test_a_record_that_cannot_be_stored_is_logged_at_any_log_level(instant, monkeypatch, request):
    usual = structlog.get_config()["wrapper_class"]
    request.addfinalizer(lambda: structlog.configure(wrapper_class=usual))
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    refuse_records(instant, monkeypatch)
    with capture_logs() as lines:
        await instant.create_topic("a")
    assert [(each["resource"], each["result"]) for each in lines if each["event"] == "audit"] == [("a", "STARTED")]


async def test_denials_and_failed_logins_are_counted_without_their_secrets(instant):
    users = Users(instant)
    key = await users.add_key("ann")
    await users.enforce()
    key_id = key.partition(":")[0]
    for metadata in [()] * 3 + [(("authorization", f"Bearer {key_id}:wrong"),)] * 2:
        with pytest.raises(grpc.aio.AioRpcError) as denied:
            await instant.admin.DeleteTopic(pb.DeleteTopicRequest(name="orders"), metadata=metadata)
        assert error_info(denied.value).reason == "UNAUTHENTICATED"
        records = await flushed(instant)
    assert [(each.action, each.resource, each.credential, each.count, each.denied) for each in records] == [
        ("delete_topic", "orders", "", 3, True),
        ("login", "ann", key_id, 2, True),
    ]


async def test_audit_only_mode_records_what_would_be_denied(instant):
    await instant.host.shards[0].propose(SetAuthMode(AuthMode.AUDIT_ONLY, "root", AccessKey("TMQ" + "A" * 16, b"")))
    await until(lambda: instant.node.parts.access.authorizer.policy.mode)
    await instant.admin.PutGroup(pb.PutGroupRequest(name="g"))
    assert {each.result for each in await flushed(instant)} == {"WOULD_BE_DENIED", "OK"}


async def test_a_flood_of_denials_makes_few_records_and_hides_no_other_caller(instant):
    note = instant.node.parts.access.audit.denials.note
    with capture_logs() as lines:
        for number in range(3_000):
            for caller in (Principal("eve"), Principal(f"acme/{number}"), Principal(source=f"host-{number}")):
                note(caller, "publish", ("topic", f"{number}" * 500), "PERMISSION_DENIED")
        note(Principal("bob"), "consume", ("topic", "orders"), "PERMISSION_DENIED")
        for number in range(1_000):
            note(Principal(f"user-{number}"), "publish", ("topic", "t"), "PERMISSION_DENIED")
    records = await flushed(instant)
    assert len(records) == len(lines) == denials.RECORDS_MAX + 1
    assert sum(each.count for each in records) == 10_001
    assert [each.resource for each in records if each.user == "bob"] == ["orders"]
    assert sum(each.user == "eve" for each in records) == denials.CALLER_RECORDS_MAX + 1


async def test_a_tenant_sees_only_its_own_records(instant):
    await Users(instant).enforce()
    await instant.host.shards[0].propose(ChangeGrants("acme/admin", add=(Grant("administer", "tenant", "acme"),)))
    await until(lambda: instant.node.parts.access.authorizer.policy.grants("acme/admin"))
    admin, acme = admin_of(instant.node.parts.broker), Principal("acme/admin", source="here")
    for caller, name in ((acme, "acme/own"), (ROOT._replace(source="there"), "acme/given"), (ROOT, "globex/secret")):
        await admin.topics.create_topic(caller, name, 1)
    for caller, name in ((acme, "globex/secret"), (Principal("globex/eve"), "acme/own")):
        with pytest.raises(Refused):
            await admin.topics.delete_topic(caller, name)
    await flushed(instant)
    seen = (await admin.audit.list_audit_records(acme, AuditFilter())).records
    assert [(each.user, each.source, each.resource) for each in seen] == [
        ("acme/admin", "here", ""),
        ("root", "", "acme/given"),
        ("acme/admin", "here", "acme/own"),
    ]
    assert (await admin.audit.list_audit_records(acme, AuditFilter(resource="globex*"))).records == []
    assert len((await admin.audit.list_audit_records(ROOT, AuditFilter())).records) == 5
    for caller, tenant in ((acme, "globex"), (Principal("acme/alice"), ""), (Principal("bob"), "")):
        with pytest.raises(Refused, match="PERMISSION_DENIED"):
            await admin.audit.list_audit_records(caller, AuditFilter(tenant=tenant))


async def test_pages_cover_the_matching_records_even_if_a_call_scans_few(instant, monkeypatch):
    monkeypatch.setattr(listing, "SCANNED_AT_ONCE", 2)
    monkeypatch.setattr(listing, "SCANNED_MAX", 4)
    for name in ("a1", *"bcdefghi", "a2", "a3", "a4"):
        await instant.admin.PutGroup(pb.PutGroupRequest(name=name))
    request, pages = pb.ListAuditRecordsRequest(resource="a*", action="put_group", denied=False, limit=2), []
    while not pages or request.after:
        reply = await instant.admin.ListAuditRecords(request)
        pages.append([each.resource for each in reply.records])
        request.after = reply.next
    assert pages == [["a4", "a3"], ["a2"], [], ["a1"]]


async def test_an_idle_leader_deletes_expired_records(tmp_path, monkeypatch):
    monkeypatch.setattr(outbox, "EXPIRY_INTERVAL_S", 0.01)
    async with running(tmp_path, instant=True, audit_kept_ms="60000") as node:
        await node.create_topic()
        assert stored(node)
        node.host.shards[0].stamped_ms += 61_000
        await until(lambda: not stored(node))
