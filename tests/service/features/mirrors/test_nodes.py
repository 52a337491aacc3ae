"""Mirrors between nodes in this process, over real connections."""

import shutil

import grpc
import pytest

from tallymq import AsyncTally
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import broker_pb2, messaging_pb2
from tallymq.proto.broker_logic.batches import RECORD_BYTES_MAX
from tallymq.service.core.access.authorizer import SYSTEM, Principal
from tallymq.service.core.errors import Refused
from tallymq.service.features.mirrors import FEATURE, copier
from tallymq.service.features.mirrors.model import Login
from tallymq.service.features.mirrors.validation import checked_mirror
from tallymq.txn.model.mirror import Mirror
from tests.service.core.identity.support import Users
from tests.support.certificates import Authority
from tests.support.operations import admin_of
from tests.support.ports import free_port
from tests.support.service.metrics import holding
from tests.support.service.running import SECONDS, batch, bodies, error_info, running
from tests.support.waiting import until

KEY = "TMQ" + "A" * 16 + ":secret"


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch):
    for name in ("IDLE_S", "GROUPS_S", "RETRY_S_MIN", "RETRY_S_MAX"):
        monkeypatch.setattr(copier, name, 0.05)


@pytest.fixture
async def paris(tmp_path):
    async with running(tmp_path / "paris", instant=True, cluster="paris") as node:
        await node.create_topic("t", 1)
        yield node


@pytest.fixture
async def tokyo(tmp_path):
    (tmp_path / "secrets").write_text("k" * 32)
    async with running(tmp_path / "tokyo", instant=True, cluster="tokyo", secrets_key=f"{tmp_path}/secrets") as node:
        yield node


async def mirror(target, source, **changes):
    fields = {"name": "m", "servers": [str(source.node.address)], "topics": ["t"]} | changes
    await target.admin.CreateMirror(pb.CreateMirrorRequest(**fields), timeout=SECONDS)


async def rejection(target, source, **changes):
    with pytest.raises(grpc.aio.AioRpcError) as failure:
        await mirror(target, source, **changes)
    return f"{error_info(failure.value).reason} {failure.value.details()}"


async def publish(node, *texts):
    await node.messaging.Publish(messaging_pb2.PublishRequest(batches=[batch("t", bodies(*texts))]))


def streams(node):
    return [each for _, _, each in node.node.parts.features.loops[FEATURE].progress()]


async def copied(node, count):
    await until(lambda: sum(each.copied for each in streams(node)) >= count)


async def stored(node, topic="t"):
    request = broker_pb2.BroadcastRequest(topic=topic, start_at_earliest=True, max_messages=100)
    return list((await node.simple.Read(request)).messages)


async def texts(node):
    return [each.body.decode() for each in await stored(node)]


async def test_only_committed_messages_cross_and_they_keep_their_ids(paris, tokyo):
    await mirror(tokyo, paris)
    prepare = messaging_pb2.PrepareRequest(producer_group="p", batches=[batch("t", bodies(*"abcde"))])
    reply = await paris.messaging.Prepare(prepare)
    half, identity = reply.batches[0], reply.identity
    place = {"shard": half.shard, "index": half.index, "instance": identity.instance, "sequence": identity.sequence}
    a, b, _, d, e = (messaging_pb2.Handle(**place, batch=half.batch, record=record) for record in range(5))
    await paris.messaging.RollBack(messaging_pb2.RollBackRequest(producer_group="p", handles=[b]))
    await paris.messaging.Commit(messaging_pb2.CommitRequest(producer_group="p", handles=[a, d, e]))
    await copied(tokyo, 3)
    assert await texts(tokyo) == ["a", "d", "e"]
    originals = await stored(paris)
    assert [(each.inbox_id, each.origin) for each in await stored(tokyo)] == [(each.id, "paris") for each in originals]


async def test_a_mirror_waits_for_its_suspended_owner_and_needs_a_new_one_after_a_deletion(paris, tokyo):
    admin, definition = admin_of(tokyo.node.parts.broker), Mirror("m", "", (str(paris.node.address),), ("t",))

    async def stopped(reason, text):
        await publish(paris, text)
        await until(lambda: any(reason in each.error for each in streams(tokyo)))
        assert text not in await texts(tokyo)

    await Users(tokyo).grant_all("ann")
    assert (await admin.mirrors.create_mirror(Principal("ann"), definition, Login())).mirror.owner == "ann"
    await admin.access.suspend_user(SYSTEM, "ann")
    await stopped("ann is suspended", "a")
    await admin.access.resume_user(SYSTEM, "ann")
    await copied(tokyo, 1)
    await admin.access.delete_user(SYSTEM, "ann")
    await Users(tokyo).grant_all("ann")
    await stopped("ann was deleted", "b")
    await admin.mirrors.create_mirror(Principal("ann"), definition, Login())
    await copied(tokyo, 2)


@pytest.mark.long
async def test_copies_do_not_return_and_a_header_makes_no_origin(paris, tokyo):
    await mirror(tokyo, paris)
    await mirror(paris, tokyo)
    await publish(paris, "a")
    await copied(tokyo, 1)
    record = messaging_pb2.Record(body=b"b", headers=[messaging_pb2.Header(name="origin", value=b"paris")])
    await tokyo.messaging.Publish(messaging_pb2.PublishRequest(batches=[batch("t", [record])]))
    await copied(paris, 1)
    assert [each.origin for each in await stored(paris)] == ["", "tokyo"]
    assert [each.origin for each in await stored(tokyo)] == ["paris", ""]


async def test_a_purge_at_the_source_makes_no_group_skip_the_copies(paris, tokyo, monkeypatch):
    async def group_at_target():
        found = (await tokyo.admin.GetGroup(pb.GetGroupRequest(name="g"))).group
        return [each.floor_offset for each in found.queues]

    monkeypatch.setattr(copier, "GROUPS_S", 0)
    for site in (paris, tokyo):
        await site.admin.PutGroup(pb.PutGroupRequest(name="g"))
    await paris.admin.ResetGroup(pb.ResetGroupRequest(group="g", topic="t", to=pb.RESET_TO_EARLIEST))
    await mirror(tokyo, paris, groups=["g"])
    await publish(paris, "a", "b")
    await copied(tokyo, 2)
    assert (await paris.admin.PurgeTopic(pb.PurgeTopicRequest(topic="t"))).messages == 2
    for count in (3, 4, 5):
        await publish(paris, "c")
        await copied(tokyo, count)
    assert (await texts(tokyo), await group_at_target()) == ([*"abccc"], [0])
    assert [each.missed for each in streams(tokyo)] == [0]


async def test_a_new_mirror_continues_where_a_deleted_one_stopped(paris, tokyo):
    await publish(paris, "a")
    await mirror(tokyo, paris)
    await copied(tokyo, 1)
    await tokyo.admin.DeleteMirror(pb.DeleteMirrorRequest(name="m"))
    await until(lambda: not streams(tokyo))
    await publish(paris, "b")
    await mirror(tokyo, paris, name="other")
    await copied(tokyo, 2)
    assert await texts(tokyo) == ["a", "b"]


@pytest.mark.long
async def test_a_blocked_mirror_shows_its_lag_and_alerts_until_it_resumes(paris, tokyo, monkeypatch):
    await mirror(tokyo, paris)
    await tokyo.admin.UpdateTopic(pb.UpdateTopicRequest(name="t", paused=True))
    await publish(paris, "a", "b")
    await until(lambda: any("TOPIC_PAUSED" in each.error for each in streams(tokyo)))
    monotonic = copier.monotonic
    monkeypatch.setattr(copier, "monotonic", lambda: monotonic() + 301)
    (topic,) = (await tokyo.admin.GetMirror(pb.GetMirrorRequest(name="m"))).mirror.topics
    assert (topic.copied, topic.lag_messages) == (0, 2)
    assert "TallyMQMirrorBehind" in holding(tokyo)
    await tokyo.admin.UpdateTopic(pb.UpdateTopicRequest(name="t", paused=False))
    await until(lambda: "TallyMQMirrorBehind" not in holding(tokyo))
    assert await texts(tokyo) == ["a", "b"]


@pytest.mark.long
async def test_a_rejected_mirror_changes_nothing(paris, tokyo):
    await paris.admin.CreateTopic(pb.CreateTopicRequest(name="keyed", settings={"order": pb.TOPIC_ORDER_KEY}))
    await paris.create_topic("added", 1)
    await tokyo.create_topic("keyed")
    await mirror(tokyo, paris, groups=["g"])
    await publish(paris, "a")
    await copied(tokyo, 1)
    before = tokyo.state()
    for changes, expected in (
        ({"name": ""}, "MISSING_FIELD"),
        ({"topics": []}, "TOO_MANY_ITEMS"),
        ({"groups": ["a b"]}, "ILLEGAL_NAME"),
        ({"servers": ["no port"]}, "not HOST:PORT"),
        ({"credential": "password"}, "neither an access key"),
        ({"credential": KEY}, "MIRROR_SOURCE_FAILED"),
        ({"tls_ca": "text"}, "not a certificate"),
        ({"tls_key": "text"}, "go together"),
        ({"topics": ["t", "nowhere"]}, "(nowhere)"),
        ({"servers": [str(tokyo.node.address)]}, "MIRROR_SAME_NAME"),
        ({}, "mirror m also has g"),
        ({"name": "second"}, "mirror m already copies t"),
        ({"name": "second", "topics": ["added", "keyed"]}, "with 4 queues at paris, but unordered here"),
    ):
        assert expected in await rejection(tokyo, paris, **changes)
    assert tokyo.state() == before
    assert "secrets_key" in await rejection(paris, tokyo, credential=KEY)


def test_a_credential_leaves_the_machine_only_over_tls():
    with pytest.raises(Refused, match="only over TLS"):
        checked_mirror(Mirror("m", "", ("localhost:7070", "paris.invalid:7070"), ("t",)), Login(KEY))


@pytest.mark.long
async def test_mutual_tls_verifies_the_source_and_stores_the_key_encrypted(tmp_path, tokyo):
    authority, other = Authority(tmp_path / "ca"), Authority(tmp_path / "other")
    server, client = authority.issue("node-1"), authority.issue("tokyo")
    files = {"server_certificate": server.certificate, "server_key": server.key, "client_ca": authority.path}
    options = {name: str(path) for name, path in files.items()}
    async with running(tmp_path, instant=True, client_certificate_required="true", **options) as source:
        await admin_of(source.node.parts.broker).topics.create_topic(SYSTEM, "t", 1)
        paths = {"tls_ca": authority.path, "tls_certificate": client.certificate, "tls_key": client.key}
        pem = {name: path.read_text() for name, path in paths.items()}
        assert "MIRROR_SOURCE_FAILED" in await rejection(tokyo, source, **pem | {"tls_ca": other.path.read_text()})
        assert "not the key" in await rejection(tokyo, source, **pem | {"tls_key": server.key.read_text()})
        await mirror(tokyo, source, **pem)
        await until(lambda: b'outcome="OK",rpc="BrowseForMirror"' in source.node.parts.core.metrics.page())
    assert "PRIVATE KEY" not in repr(tokyo.state())


@pytest.mark.long
@pytest.mark.parametrize("kind", [{}, {"order": "key"}, {"priority": True}], ids=str)
async def test_queues_that_are_added_at_the_source_are_copied(paris, tokyo, kind):
    for queues in (1, 2):
        async with AsyncTally(f"tally://{paris.node.address}", timeout_s=SECONDS) as tally:
            if queues == 1:
                await tally.admin.create_topic("grown", queues=1, **kind)
                await mirror(tokyo, paris, topics=["grown"])
            else:
                await tally.admin.update_topic("grown", queues=2)
            for number in range(10):
                await tally.publish("grown", "x", key=str(number), priority=number)
    await copied(tokyo, 20)
    here, there = await stored(tokyo, "grown"), await stored(paris, "grown")
    assert sorted((each.id, each.priority) for each in here) == sorted((each.id, each.priority) for each in there)


@pytest.mark.long
async def test_a_backlog_of_the_largest_and_the_smallest_batches_is_copied(paris, tmp_path):
    for _ in range(3):
        await publish(paris, "x" * (RECORD_BYTES_MAX - 16))
    await publish(paris, *["x"] * 16_384)
    for _ in range(600):
        await publish(paris, "x")
    async with running(tmp_path, instant=False) as target:
        await mirror(target, paris)
        await copied(target, 16_987)
        assert [each.copied for each in streams(target)] == [16_987]


@pytest.mark.long
async def test_a_source_that_returns_with_older_data_is_continued(tmp_path, tokyo):
    options = {"instant": False, "listen": f"127.0.0.1:{free_port()}"}
    async with running(tmp_path / "lost", **options) as source:
        await source.create_topic("t", 1)
        await publish(source, "kept")
    shutil.copytree(tmp_path / "lost", tmp_path / "restored")
    async with running(tmp_path / "lost", **options) as source:
        await publish(source, "lost")
        await mirror(tokyo, source)
        await copied(tokyo, 2)
    async with running(tmp_path / "restored", **options) as source:
        await publish(source, "new", "newer")
        await copied(tokyo, 4)
    assert await texts(tokyo) == ["kept", "lost", "new", "newer"]
