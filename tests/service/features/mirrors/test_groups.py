"""A consumer group under mirrors in both directions: its departure, return, deletion, filter and first start."""

import pytest

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.filter_setters import inherited_filter
from tallymq.proto.messaging_pb2 import ClaimFilterRequest, PublishRequest
from tallymq.service.core.admin.groups import readers
from tallymq.service.core.consume import filter_claims
from tallymq.service.features.mirrors import FEATURE, copier
from tallymq.txn.model.commands import Acknowledge, JoinGroup, Lease, LeasedRange
from tallymq.txn.queries import lookup
from tests.support.service.running import SECONDS, batch, bodies, running
from tests.support.waiting import until


class Site:
    """A node with the topic t, of one queue, which the group g reads."""

    def __init__(self, node):
        self.node = node
        self.admin = node.admin
        self.cluster = node.node.parts.cluster

    async def follow(self, source):
        servers = [str(source.node.node.address)]
        request = pb.CreateMirrorRequest(name="m", servers=servers, topics=["t"], groups=["g"])
        await self.admin.CreateMirror(request, timeout=SECONDS)

    async def publish(self):
        await self.node.messaging.Publish(PublishRequest(batches=[batch("t", bodies("a"))]), timeout=SECONDS)

    def shard(self):
        return self.cluster.shard_of_queue(self.cluster.topic("t"), 0)

    async def propose(self, command):
        return await self.cluster.require(self.shard(), command)

    async def join_at_end(self):
        await self.propose(JoinGroup("g", "t", self.cluster.topic("t").topic_id, (0,), True))

    async def consume(self):
        """Finish one message. A consumer's call would keep the group from leaving for 10 s."""
        (span,) = (await self.propose(Lease("g", "t", 0, 1, 1, 100, 60_000, False))).spans
        await self.propose(Acknowledge("g", (LeasedRange("t", 0, span.lease, span.first_offset, span.count),)))

    async def create_group(self):
        await self.admin.UpdateGroup(pb.UpdateGroupRequest(name="g", topic="t", create=True), timeout=SECONDS)
        await until(lambda: self.offset() is not None)

    async def leave(self):
        assert (await self.admin.LeaveTopic(pb.LeaveTopicRequest(group="g", topic="t"), timeout=SECONDS)).was_member

    async def delete_group(self):
        await self.admin.DeleteGroup(pb.DeleteGroupRequest(name="g"), timeout=SECONDS)

    async def set_filter(self, tags):
        request = pb.UpdateGroupRequest(name="g", topic="t", options={"tags": tags})
        await self.admin.UpdateGroup(request, timeout=SECONDS)

    def filter(self):
        return inherited_filter(lookup.group(self.shard().view, "g"), "t").tags

    async def is_unstarted(self):
        (queue,) = (await self.admin.GetGroup(pb.GetGroupRequest(name="g"), timeout=SECONDS)).group.queues
        return queue.unstarted

    def offset(self):
        """Return the group's first unfinished offset, or None if it has no cursor."""
        found = lookup.group_queue(self.shard().view, "g", "t", 0)
        return found and found.floor_offset

    def copied(self):
        return sum(each.copied for _, _, each in self.node.node.parts.features.loops[FEATURE].progress())


async def exchange_positions(*sites):
    """Wait until each mirror has acted on the present positions. It does so before it reads its next page."""
    for source, target in (sites, sites[::-1]):
        for _ in range(2):
            before = target.copied()
            await source.publish()
            await until(lambda target=target, before=before: target.copied() > before)


@pytest.fixture
async def sites(tmp_path, monkeypatch):
    monkeypatch.setattr(copier, "GROUPS_S", 0)
    monkeypatch.setattr(copier, "IDLE_S", 0.05)
    monkeypatch.setattr(filter_claims, "RESERVED_S", 0)
    monkeypatch.setattr(readers, "CLOSING_S", 0)
    async with (
        running(tmp_path / "paris", instant=True, cluster="paris") as first,
        running(tmp_path / "tokyo", instant=True, cluster="tokyo") as second,
    ):
        paris = Site(first)
        tokyo = Site(second)
        await first.create_topic("t", 1)
        await tokyo.follow(paris)
        await paris.follow(tokyo)
        await paris.create_group()
        await tokyo.create_group()
        yield paris, tokyo


@pytest.fixture
async def consumed(sites):
    """The group has finished the only message in Paris, and Tokyo has followed."""
    paris, tokyo = sites
    await paris.publish()
    await paris.consume()
    await until(lambda: tokyo.offset() == 1)


@pytest.mark.usefixtures("consumed")
@pytest.mark.parametrize("order", [1, -1], ids=["active site first", "standby first"])
async def test_a_group_stays_off_a_topic_that_it_has_left(sites, order):
    first, second = sites[::order]
    await first.leave()
    await exchange_positions(*sites)
    assert first.offset() is None
    assert second.offset() == 1
    await second.leave()
    await exchange_positions(*sites)
    assert first.offset() is None
    assert second.offset() is None


@pytest.mark.usefixtures("consumed")
async def test_a_deleted_group_stays_deleted(sites):
    for site in sites:
        await site.delete_group()
        await exchange_positions(*sites)
        assert lookup.group(site.cluster.metadata.view, "g") is None
    paris, _ = sites
    assert not (await paris.admin.GetMirror(pb.GetMirrorRequest(name="m"), timeout=SECONDS)).mirror.groups


@pytest.mark.usefixtures("consumed")
async def test_the_latest_change_of_a_filter_reaches_both_sites(sites):
    paris, tokyo = sites
    for site, tags in (paris, "paid"), (tokyo, "refunded"), (paris, ""):
        await site.set_filter(tags)
        await exchange_positions(*sites)
        assert [paris.filter(), tokyo.filter()] == [tags, tags]


@pytest.mark.usefixtures("consumed")
async def test_a_consumers_filter_is_not_copied_when_it_follows_an_operators(sites):
    paris, tokyo = sites
    await paris.set_filter("paid")
    await until(lambda: tokyo.filter() == "paid")
    await paris.set_filter("")
    claim = ClaimFilterRequest(consumer_group="g", topic="t", tags="refunded")
    await paris.node.messaging.ClaimFilter(claim, timeout=SECONDS)
    await exchange_positions(*sites)
    assert [each.tags for each in lookup.group(tokyo.shard().view, "g").options] == [""]
    assert [each.tags for each in lookup.group(paris.shard().view, "g").options] == ["refunded"]


@pytest.mark.usefixtures("consumed")
async def test_a_purge_at_the_other_site_brings_no_group_back(sites):
    paris, tokyo = sites
    await paris.leave()
    await exchange_positions(*sites)
    await tokyo.admin.PurgeTopic(pb.PurgeTopicRequest(topic="t"), timeout=SECONDS)
    await exchange_positions(*sites)
    assert paris.offset() is None


@pytest.mark.usefixtures("consumed")
async def test_a_group_that_returns_at_one_site_is_followed_at_the_other(sites):
    paris, tokyo = sites
    await paris.leave()
    await tokyo.leave()
    await exchange_positions(*sites)
    for _ in range(3):
        await paris.consume()
    await until(lambda: tokyo.offset() == 3)


@pytest.mark.usefixtures("consumed")
async def test_a_group_that_is_created_again_is_followed_without_a_new_message(sites):
    paris, tokyo = sites
    await paris.leave()
    await tokyo.leave()
    await paris.consume()
    await tokyo.create_group()
    await until(lambda: tokyo.offset() == 1)


async def test_a_group_that_was_created_at_both_sites_stays_unstarted(sites):
    await exchange_positions(*sites)
    for site in sites:
        assert await site.is_unstarted()


@pytest.mark.usefixtures("consumed")
async def test_a_group_that_has_consumed_at_the_other_site_has_started(sites):
    _, tokyo = sites
    assert not await tokyo.is_unstarted()


async def test_a_failover_keeps_the_start_of_a_group_that_has_finished_nothing(sites):
    """With a provisional cursor in Tokyo, a consumer that starts at the end would skip what Paris has not handled."""
    paris, tokyo = sites
    await paris.join_at_end()
    await exchange_positions(*sites)
    await tokyo.join_at_end()
    assert tokyo.offset() == 0
