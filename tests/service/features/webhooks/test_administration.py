"""Validation, secrets, owners and the assignment to servers."""

import asyncio
import sys
from contextlib import suppress
from functools import partial

import pytest
from structlog.testing import capture_logs

from tallymq.service.config.settings import SettingsError
from tallymq.service.core.access.authorizer import SYSTEM, Principal
from tallymq.service.core.admin.groups import readers
from tallymq.service.core.consume import consumers
from tallymq.service.core.errors import Refused
from tallymq.service.core.identity.secrets import Secrets
from tallymq.service.core.simple.model import Message
from tallymq.service.features.webhooks import assignment as webhook_assignment
from tallymq.service.features.webhooks.assignment import Assigner, Status
from tallymq.service.features.webhooks.model import HostedWebhook
from tallymq.service.features.webhooks.worker import Worker
from tallymq.txn.model.access import Grant
from tests.service.core.identity.support import Users
from tests.service.features.webhooks.support import eventually, webhook_node
from tests.service.gateway.linked import as_peer, linked, unstarted
from tests.support.operations import admin_of
from tests.support.receiver import OTHER_SECRET, SECRET, Receiver
from tests.support.service.access import flushed
from tests.support.service.running import SECONDS
from tests.support.waiting import until

ANN = Principal("ann")


async def test_a_rejected_webhook_is_not_stored(hooks, receiver):
    at = receiver.address
    urls = (at, f"ftp://{at}", f"http://ann:pw@{at}", f"http://{at}/a b", f"http://{at}99", "http://", "http://[")
    async with Receiver() as denied:
        for given, error in (
            *(({"url": url}, "INVALID_WEBHOOK_URL") for url in urls),
            *(({"secret": secret}, "INVALID_WEBHOOK_SECRET") for secret in ("", "whsec_AAAA", "é" * 40, "A" * 88)),
            ({"url": denied.url}, "TARGET_NOT_ALLOWED"),
            ({"topic": "none"}, "UNKNOWN_TOPIC"),
            ({"name": "a checks"}, "ILLEGAL_NAME"),
            ({"concurrency": 257}, "OUT_OF_RANGE"),
            ({"timeout_ms": 99}, "OUT_OF_RANGE"),
        ):
            with pytest.raises(Refused) as refused:
                await hooks.create(**given)
            assert refused.value.name == error, given
        assert await hooks.admin.webhooks.list_webhooks(SYSTEM) == []
        await hooks.create()
        with pytest.raises(Refused, match="may send webhooks"):
            await hooks.update(url=denied.url)


async def tallymq(hooks, *words):
    command = (sys.executable, "-m", "tallymq.cli", "--server", str(hooks.node.node.address), "webhook", *words)
    process = await asyncio.create_subprocess_exec(*command, stderr=asyncio.subprocess.PIPE)
    _, errors = await process.communicate()
    assert process.returncode == 0, errors
    return errors.decode()


@pytest.mark.long
async def test_the_log_and_the_commands_warn_of_an_unencrypted_secret(hooks):
    with capture_logs() as logs:
        await hooks.create(topic="")
        await until(lambda: any("secret is unencrypted" in line["event"] for line in logs))
    assert "stored unencrypted, also in backups: billing" in await tallymq(
        hooks, "update", "--checks", "billing", "--resume"
    )


@pytest.mark.long
async def test_both_secrets_sign_during_the_overlap_and_neither_is_stored_or_audited(tmp_path, receiver):
    async def signers():
        await hooks.publish(1)
        await hooks.until_settled()
        return [each for each in (SECRET, OTHER_SECRET) if receiver.requests[-1].is_signed_by(each)]

    (tmp_path / "key").write_text("k" * 32)
    async with webhook_node(tmp_path, receiver, secrets_key=str(tmp_path / "key")) as hooks:
        await hooks.create()
        await hooks.update(secret=OTHER_SECRET)
        assert await signers() == [SECRET, OTHER_SECRET]
        await hooks.update(secret=SECRET, overlap_ms=1)
        assert await signers() == [SECRET]
        await hooks.update(secret=OTHER_SECRET, overlap_ms=0)
        assert await signers() == [OTHER_SECRET]
        audited = [each for each in await flushed(hooks.node) if each.action.endswith("_webhook")]
        assert (len(audited), receiver.address in repr(audited), "canary" in repr(audited)) == (4, True, False)
        assert "whsec_" not in repr(hooks.node.state())
        assert not (await hooks.admin.webhooks.get_webhook(SYSTEM, "billing")).is_secret_unencrypted
        without_key = Assigner(hooks.node.node.parts.cluster, Secrets(), ())
        assert await without_key.heartbeat("a", (receiver.address,), {}) == {}


@pytest.mark.long
async def test_a_webhook_has_the_grants_and_quotas_of_its_owner(hooks, receiver):
    access, reading = hooks.admin.access, [Grant("consume", "topic", "orders")]
    await hooks.create()
    await Users(hooks.node).enforce()
    assert "UNAUTHENTICATED" in (await hooks.until_state("blocked")).last_error
    await access.add_grants(SYSTEM, "ann", [Grant("administer", "consumer_group", "*")])
    with pytest.raises(Refused, match="lacks consume"):
        await hooks.update(ANN, url=receiver.url)
    await access.add_grants(SYSTEM, "ann", reading)
    await hooks.update(ANN, url=receiver.url)

    await access.remove_grants(SYSTEM, "ann", reading)
    await hooks.publish(1)
    assert "ann lacks consume" in (await hooks.until_state("blocked")).last_error
    assert not receiver.requests
    await access.add_grants(SYSTEM, "ann", reading)
    await until(lambda: receiver.requests)

    await hooks.admin.tenants.update_user_quotas(SYSTEM, "ann", {"connections": 1})
    await hooks.create("second", by=ANN)
    assert "QUOTA_EXCEEDED" in (await hooks.until_state("blocked", "second")).last_error
    await access.add_grants(SYSTEM, "viewer", [Grant("describe", "consumer_group", "billing")])
    (seen,) = await hooks.admin.webhooks.list_webhooks(Principal("viewer"))
    assert (seen.webhook.url, "whsec_" in repr(seen)) == (f"http://{receiver.address}", False)


@pytest.mark.long
async def test_a_webhook_waits_for_its_suspended_owner_and_does_not_revive_for_a_successor(hooks, receiver):
    access, reading = hooks.admin.access, [Grant("consume", "topic", "orders")]
    await access.add_grants(SYSTEM, "ann", reading)
    await hooks.create(by=ANN)
    await hooks.until_state("active")
    await access.suspend_user(SYSTEM, "ann")
    await hooks.publish(1)
    await eventually(hooks.status, lambda status: "ann is suspended" in status.last_error)
    assert not receiver.requests
    await access.resume_user(SYSTEM, "ann")
    await hooks.until_settled()

    await access.delete_user(SYSTEM, "ann")
    await access.add_grants(SYSTEM, "ann", reading)
    await hooks.publish(2)
    # A server still holds it, so that its alert fires.
    status = await eventually(hooks.status, lambda status: status.server and "ann was deleted" in status.last_error)
    assert (status.state, len(receiver.requests)) == ("blocked", 1)
    assigner = Assigner(hooks.node.node.parts.cluster, Secrets(), ())
    assert await assigner.heartbeat("a", (receiver.address,), {}) == {}, "a worker of the second release"
    await hooks.update(ANN, url=receiver.url)
    await until(lambda: len(receiver.requests) == 2)


@pytest.mark.long
async def test_a_tenant_with_a_webhook_is_not_deleted(hooks):
    await hooks.admin.tenants.create_tenant(SYSTEM, "acme", {})
    await hooks.create("acme/shop", "")
    with pytest.raises(Refused, match="webhook acme/shop"):
        await hooks.admin.tenants.delete_tenant(SYSTEM, "acme")


@pytest.mark.long
async def test_a_webhook_moves_only_after_its_server_has_stopped_it_or_gone_silent(hooks, receiver, monkeypatch):
    cluster, targets = hooks.node.node.parts.cluster, (receiver.address,)
    heartbeat = Assigner(cluster, Secrets(), ()).heartbeat
    await hooks.create()
    running = {"billing": Status((await heartbeat("a", targets, {}))["billing"].webhook.revision)}
    assert await heartbeat("a", (), running) == await heartbeat("b", targets, {}) == {}
    await heartbeat("a", (), {})
    assert list(await heartbeat("b", targets, {})) == ["billing"]
    assert await heartbeat("c", targets, {}) == {}
    monkeypatch.setattr(webhook_assignment, "SILENCE_S", 0)
    assert list(await heartbeat("c", targets, {})) == ["billing"]

    monkeypatch.setattr(webhook_assignment, "SETTLE_S", 600)
    new_leader = Assigner(cluster, Secrets(), ())
    assert await new_leader.heartbeat("a", targets, {}) == {}
    assert await new_leader.heartbeat("c", targets, running) == {"billing": None}


async def is_created(hooks):
    with suppress(Refused):
        await hooks.create(by=ANN)
        return True


@pytest.mark.long
async def test_a_gateway_sends_for_nodes_that_may_not(tmp_path, receiver, authority):
    async with webhook_node(tmp_path, receiver, webhook_targets="", **as_peer(authority.issue("node-1"))) as hooks:
        await Users(hooks.node).grant_all("ann")
        await Users(hooks.node).enforce()
        with pytest.raises(Refused, match="may send webhooks"):
            await hooks.create(by=ANN)
        certificate = as_peer(authority.issue("gateway-1", is_gateway=True))
        async with linked(hooks.node.node.address, webhook_targets=receiver.address, **certificate):
            await eventually(lambda: is_created(hooks))
            await hooks.publish(1)
            await hooks.until_settled()
            assert (await hooks.until_state("active")).server == "gateway-1"
            assert receiver.requests[0].is_signed_by(SECRET)


@pytest.mark.long
async def test_a_worker_that_missed_a_deletion_sends_nothing_for_a_successor(
    tmp_path, receiver, authority, monkeypatch
):
    settings = {"webhook_targets": "", "orphan_after_ms": "0", "check_after_ms": "1000"}
    async with webhook_node(tmp_path, receiver, **settings, **as_peer(authority.issue("node-1"))) as hooks:
        users, errors = Users(hooks.node), {}
        await users.grant_all("ann")
        await users.enforce()
        certificate = as_peer(authority.issue("gateway-1", is_gateway=True))
        async with linked(hooks.node.node.address, webhook_targets=receiver.address, **certificate):
            await eventually(lambda: is_created(hooks))
            await hooks.create("shop", "", by=ANN)
            await hooks.until_state("active")
            checking = partial(hooks.admin.webhooks.get_webhook, SYSTEM, "shop", checks=True)
            await eventually(checking, lambda found: found.status.state == "active")

            monkeypatch.setattr(Worker, "_assign", lambda *_: None)
            await hooks.admin.access.delete_user(SYSTEM, "ann")
            await users.grant_all("ann")
            await hooks.publish(1)
            await hooks.simple.prepare(SYSTEM, "shop", [Message("orders", b"2")])
            monkeypatch.setattr(
                HostedWebhook, "note_error", lambda hosted, error: errors.update({hosted.webhook.name: error})
            )
            # The deletion ends an open call with PERMISSION_DENIED. Only the retry meets the successor.
            await until(lambda: receiver.requests or sum("UNAUTHENTICATED" in each for each in errors.values()) == 2)
            assert not receiver.requests


@pytest.mark.long
async def test_a_gateway_without_a_certificate_gets_no_secrets(hooks, receiver):
    with pytest.raises(SettingsError, match="only a gateway with a certificate"):
        await unstarted(hooks.node.node.address, webhook_targets=receiver.address).start(print)
    async with linked(hooks.node.node.address) as through:
        with pytest.raises(Refused, match="heartbeat"):
            await admin_of(through.gateway.core.forwarding).webhooks.assigner.heartbeat("a", (), {})


async def test_a_group_leaves_its_topic_only_once_its_webhook_is_deleted(hooks, monkeypatch):
    monkeypatch.setattr(readers, "CLOSING_S", 0)
    await hooks.create()
    await hooks.publish(1)
    await hooks.until_settled()
    with pytest.raises(Refused, match="GROUP_IN_USE"):
        await hooks.admin.groups.leave_topic(SYSTEM, "billing", "orders")

    await hooks.admin.webhooks.delete_webhook(SYSTEM, "billing")
    monkeypatch.setattr(consumers, "POLLER_LIVE_S", 0)
    monkeypatch.setattr(readers, "CLOSING_S", SECONDS)
    await hooks.admin.groups.leave_topic(SYSTEM, "billing", "orders")
    assert (await hooks.admin.groups.get_group(SYSTEM, "billing")).queues == []
