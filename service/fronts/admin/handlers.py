"""The handlers of proto/admin.proto. Each unpacks a request, calls one operation and encodes its result."""

import re
from contextlib import suppress
from typing import Any

from msgspec.structs import asdict

from tallymq.proto import admin_pb2 as pb
from tallymq.proto import frames_pb2
from tallymq.proto.broker_logic import dead_letters, delayed, quotas, reconciliation, resets, unfinished
from tallymq.proto.broker_logic.departures import departure_message
from tallymq.proto.broker_logic.encoding import delivery_message, transaction_message
from tallymq.proto.broker_logic.filters import filter_of
from tallymq.proto.broker_logic.group_options import update_of
from tallymq.proto.broker_logic.groups import group_message, settings_message, settings_of
from tallymq.proto.broker_logic.purges import purge_of
from tallymq.proto.broker_logic.retry_now import retry_of
from tallymq.proto.broker_logic.search import found_reply, search_of
from tallymq.proto.broker_logic.starts import start_message
from tallymq.proto.broker_logic.topics import changes_of, holder_message, options_of, topic_message
from tallymq.proto.broker_logic.trace import trace_of
from tallymq.proto.key_hashes import is_beside
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.admin.access.audit import AuditAdmin, AuditFilter
from tallymq.service.core.admin.access.tenants import TenantAdmin
from tallymq.service.core.admin.cluster.connections import ConnectionAdmin
from tallymq.service.core.admin.cluster.erasure import ErasureAdmin
from tallymq.service.core.admin.cluster.joining import JoinAdmin
from tallymq.service.core.admin.cluster.membership import MembershipAdmin
from tallymq.service.core.admin.cluster.monitoring import MonitoringAdmin
from tallymq.service.core.admin.cluster.nodes import NodeAdmin
from tallymq.service.core.admin.cluster.scaling import ScalingAdmin
from tallymq.service.core.admin.cluster.setup import NodeZone
from tallymq.service.core.admin.cluster.upgrades import UpgradeAdmin
from tallymq.service.core.admin.cluster.zones import ZoneAdmin
from tallymq.service.core.admin.groups.dead_letters import DeadLetterAdmin
from tallymq.service.core.admin.groups.departures import DepartureAdmin
from tallymq.service.core.admin.groups.handlers import GroupAdmin
from tallymq.service.core.admin.groups.reconciliation import ReconciliationAdmin
from tallymq.service.core.admin.groups.replay import ReplayAdmin
from tallymq.service.core.admin.groups.starts import StartAdmin
from tallymq.service.core.admin.groups.unfinished import UnfinishedAdmin
from tallymq.service.core.admin.topics.delayed import DelayedAdmin
from tallymq.service.core.admin.topics.handlers import TopicAdmin
from tallymq.service.core.admin.topics.purge import PurgeAdmin
from tallymq.service.core.admin.topics.trace import TraceAdmin
from tallymq.service.core.admin.transactions.handlers import TransactionAdmin, TransactionFilter
from tallymq.service.core.api import Core
from tallymq.service.core.clients.registry import ConnectionFilter, current_address
from tallymq.service.core.consume.database_claims import DatabaseClaims
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.operations.calls import Calls
from tallymq.service.fronts.admin import replies
from tallymq.service.fronts.admin.access import AccessHandlers


class Admin(AccessHandlers):
    """Has a method for each method of the Admin service that is not a feature's. `call` says where they run."""

    def __init__(self, core: Core, call: Calls) -> None:
        self._core = core
        self._call = call
        self._cluster = core.cluster_name

    async def answer(self, method: str, request: object, principal: Principal) -> Any:  # noqa: ANN401 - its reply
        """Handle a method by its name in proto/admin.proto. A feature's handlers are imported at their first call."""
        feature = self._core.admin_handlers(method)
        return await getattr(feature(self._call) if feature else self, snake_case(method))(request, principal)

    async def create_topic(self, request: pb.CreateTopicRequest, principal: Principal) -> pb.CreateTopicReply:
        settings = request.settings
        if settings.order not in pb.TopicOrder.values():
            raise Refused(Error.OUT_OF_RANGE, f"order is {settings.order}")
        topic = await self._call(
            TopicAdmin.create_topic,
            principal,
            request.name,
            request.queue_count,
            retention_ms=settings.retention_ms,
            retention_bytes=settings.retention_bytes,
            ordered_by_key=settings.order == pb.TOPIC_ORDER_KEY,
            options=options_of(settings),
            spread=request.spread,
            beside=request.beside,
        )
        reply = pb.CreateTopicReply(topic=topic_message(topic))
        if request.beside:
            # The topic exists by now, so the call must not fail.
            with suppress(Refused):
                other = await self._call(TopicAdmin.get_topic, principal, request.beside)
                reply.is_beside = is_beside(topic.queue_shards, other.topic.queue_shards)
        return reply

    async def update_topic(self, request: pb.UpdateTopicRequest, principal: Principal) -> pb.UpdateTopicReply:
        after, before = await self._call(
            TopicAdmin.update_topic, principal, request.name, changes_of(request), dry_run=request.dry_run
        )
        return pb.UpdateTopicReply(topic=topic_message(after), previous=topic_message(before))

    async def delete_topic(self, request: pb.DeleteTopicRequest, principal: Principal) -> pb.DeleteTopicReply:
        await self._call(TopicAdmin.delete_topic, principal, request.name)
        return pb.DeleteTopicReply()

    async def list_topics(self, request: pb.ListTopicsRequest, principal: Principal) -> pb.ListTopicsReply:
        topics = await self._call(TopicAdmin.list_topics, principal, request.after, request.limit)
        sizes: dict[str, int] = {}
        if request.with_sizes:
            # The list is of use without sizes too, which need more than the metadata shard.
            with suppress(Refused):
                sizes = await self._call(TopicAdmin.measure_topics, principal, [topic.name for topic in topics])
        return pb.ListTopicsReply(topics=[topic_message(topic, size_bytes=sizes.get(topic.name)) for topic in topics])

    async def purge_topic(self, request: pb.PurgeTopicRequest, principal: Principal) -> pb.PurgeTopicReply:
        return pb.PurgeTopicReply.FromString(await self._call(PurgeAdmin.purge_topic, principal, purge_of(request)))

    async def get_topic(self, request: pb.GetTopicRequest, principal: Principal) -> pb.GetTopicReply:
        status = await self._call(TopicAdmin.get_topic, principal, request.name)
        return pb.GetTopicReply(
            topic=topic_message(status.topic, status.queues),
            missing_shards=status.missing_shards,
            retention_holders=map(holder_message, status.retention_holders),
        )

    async def browse(self, request: pb.BrowseRequest, principal: Principal) -> frames_pb2.BrowseReply:
        deliveries, next_offset = await self._call(
            TopicAdmin.browse,
            principal,
            request.topic,
            request.queue,
            offset=request.offset,
            from_end=request.from_end,
            records_max=request.records_max,
            wait_ms=request.wait_ms,
        )
        return frames_pb2.BrowseReply(deliveries=map(delivery_message, deliveries), next_offset=next_offset)

    async def put_group(self, request: pb.PutGroupRequest, principal: Principal) -> pb.PutGroupReply:
        settings = settings_of(request.settings) if request.HasField("settings") else None
        update = await self._call(GroupAdmin.put_group, principal, request.name, settings, request.topic)
        replaced = settings_message(update.replaced) if update.replaced else None
        return pb.PutGroupReply(group=group_message(update.group), replaced=replaced)

    async def update_group(self, request: pb.UpdateGroupRequest, principal: Principal) -> pb.UpdateGroupReply:
        settings = settings_of(request.settings) if request.settings.ListFields() else None
        group, missing = await self._call(
            GroupAdmin.update_group, principal, update_of(request), settings, create=request.create
        )
        return pb.UpdateGroupReply(group=group_message(group), missing_shards=missing)

    async def reset_group(self, request: pb.ResetGroupRequest, principal: Principal) -> pb.ResetGroupReply:
        return resets.reset_reply(await self._call(ReplayAdmin.reset_group, principal, resets.request_of(request)))

    async def find_messages(
        self, request: pb.FindMessagesRequest, principal: Principal
    ) -> frames_pb2.FindMessagesReply:
        return found_reply(await self._call(ReplayAdmin.find_messages, principal, search_of(request)))

    async def trace_transactions(self, request: pb.TraceTransactionsRequest, principal: Principal) -> pb.TraceReply:
        return pb.TraceReply.FromString(await self._call(TraceAdmin.trace_transactions, principal, trace_of(request)))

    async def trace_queue(self, request: pb.TraceQueueRequest, principal: Principal) -> pb.TraceReply:
        return pb.TraceReply.FromString(await self._call(TraceAdmin.trace_queue, principal, trace_of(request)))

    async def scan_group(self, request: pb.ScanGroupRequest, principal: Principal) -> pb.ScanGroupReply:
        scanned = await self._call(ReconciliationAdmin.scan_group, principal, reconciliation.scan_of(request))
        return reconciliation.scanned_reply(scanned)

    async def redeliver_messages(
        self, request: pb.RedeliverMessagesRequest, principal: Principal
    ) -> pb.RedeliverMessagesReply:
        redelivery = reconciliation.redelivery_of(request)
        count = await self._call(ReconciliationAdmin.redeliver_messages, principal, redelivery)
        return pb.RedeliverMessagesReply(count=count)

    async def list_groups(self, request: pb.ListGroupsRequest, principal: Principal) -> pb.ListGroupsReply:
        arguments = principal, request.after, request.limit
        found = await self._call(GroupAdmin.list_groups, *arguments, with_topics=request.with_topics)
        return pb.ListGroupsReply(groups=[replies.listed_group(*each) for each in found.items()])

    async def get_group(self, request: pb.GetGroupRequest, principal: Principal) -> pb.GetGroupReply:
        status = await self._call(GroupAdmin.get_group, principal, request.name)
        group = group_message(status.group, status.queues, status.consumers, status.lags, status.handler_conflicts)
        group.resets.extend(resets.reset_message(*each) for each in status.resets)
        return pb.GetGroupReply(group=group, missing_shards=status.missing_shards, time_ms=status.time_ms)

    async def delete_group(self, request: pb.DeleteGroupRequest, principal: Principal) -> pb.DeleteGroupReply:
        await self._call(GroupAdmin.delete_group, principal, request.name)
        return pb.DeleteGroupReply()

    async def leave_topic(self, request: pb.LeaveTopicRequest, principal: Principal) -> pb.LeaveTopicReply:
        arguments = principal, request.group, request.topic
        return departure_message(await self._call(DepartureAdmin.leave_topic, *arguments, dry_run=request.dry_run))

    async def move_group(self, request: pb.MoveGroupRequest, principal: Principal) -> pb.MoveGroupReply:
        topics = await self._call(DatabaseClaims.move_group, principal, request.group, request.database)
        return pb.MoveGroupReply(topics=topics)

    async def start_group(self, request: pb.StartGroupRequest, principal: Principal) -> pb.StartGroupReply:
        arguments = principal, request.group, request.topic, request.like, filter_of(request.tags, request.where)
        return start_message(await self._call(StartAdmin.start_group, *arguments, dry_run=request.dry_run))

    async def list_dead_letters(
        self, request: pb.ListDeadLettersRequest, principal: Principal
    ) -> pb.ListDeadLettersReply:
        found, missing = await self._call(
            GroupAdmin.list_dead_letters, principal, request.group, request.topic, request.limit
        )
        return pb.ListDeadLettersReply(dead_letters=map(dead_letters.letter_message, found), missing_shards=missing)

    async def delete_dead_letters(
        self, request: pb.DeleteDeadLettersRequest, principal: Principal
    ) -> pb.DeleteDeadLettersReply:
        done = await self._call(
            GroupAdmin.delete_dead_letters,
            principal,
            request.group,
            request.topic,
            request.queue,
            request.until_time_ms,
        )
        return pb.DeleteDeadLettersReply(deleted=done.deleted, left=done.left, more=done.more, time_ms=done.time_ms)

    async def browse_dead_letters(
        self, request: pb.BrowseDeadLettersRequest, principal: Principal
    ) -> pb.BrowseDeadLettersReply:
        selection = dead_letters.selection_of(request)
        listed = await self._call(DeadLetterAdmin.list_with_records, principal, selection, unchecked=request.unchecked)
        return dead_letters.listed_message(listed)

    async def redrive_dead_letters(
        self, request: pb.RedriveDeadLettersRequest, principal: Principal
    ) -> pb.HandledDeadLetters:
        selection = dead_letters.selection_of(request)
        dry_run = request.dry_run
        if not request.include_overtaken:
            handled = await self._call(DeadLetterAdmin.redrive_in_order, principal, selection, dry_run=dry_run)
            return dead_letters.handled_message(handled)
        handled = await self._call(DeadLetterAdmin.remove, principal, selection, redrive=True, dry_run=dry_run)
        return dead_letters.handled_message(handled)

    async def redrive_unless_overtaken(
        self, request: pb.RedriveUnlessOvertakenRequest, principal: Principal
    ) -> pb.HandledDeadLetters:
        selection, dry_run = dead_letters.selection_of(request), request.dry_run
        handled = await self._call(DeadLetterAdmin.redrive_unless_overtaken, principal, selection, dry_run=dry_run)
        return dead_letters.handled_message(handled)

    async def discard_dead_letters(
        self, request: pb.DiscardDeadLettersRequest, principal: Principal
    ) -> pb.HandledDeadLetters:
        selection = dead_letters.selection_of(request)
        handled = await self._call(DeadLetterAdmin.remove, principal, selection, redrive=False, dry_run=request.dry_run)
        return dead_letters.handled_message(handled)

    async def get_message(self, request: pb.GetMessageRequest, principal: Principal) -> pb.GetMessageReply:
        return replies.message(await self._call(TransactionAdmin.get_message, principal, request.message_id))

    async def list_unfinished_messages(
        self, request: pb.ListUnfinishedMessagesRequest, principal: Principal
    ) -> pb.ListUnfinishedMessagesReply:
        arguments = request.group, request.topic, request.after, request.limit
        page = await self._call(UnfinishedAdmin.list_unfinished_messages, principal, *arguments)
        return unfinished.page_message(page)

    async def retry_messages(self, request: pb.RetryMessagesRequest, principal: Principal) -> pb.RetryMessagesReply:
        encoded = await self._call(UnfinishedAdmin.retry_messages, principal, retry_of(request))
        return pb.RetryMessagesReply.FromString(encoded)

    async def list_delayed_messages(
        self, request: pb.ListDelayedMessagesRequest, principal: Principal
    ) -> pb.ListDelayedMessagesReply:
        page = await self._call(
            DelayedAdmin.list_delayed_messages, principal, request.topic, request.after, request.limit
        )
        return delayed.page_message(page)

    async def list_audit_records(
        self, request: pb.ListAuditRecordsRequest, principal: Principal
    ) -> pb.ListAuditRecordsReply:
        denied = request.denied if request.HasField("denied") else None
        wanted = AuditFilter(
            request.since_time_ms, request.user, request.action, request.resource, request.tenant, denied
        )
        page = await self._call(AuditAdmin.list_audit_records, principal, wanted, request.after, request.limit)
        return pb.ListAuditRecordsReply(records=map(replies.audit_record, page.records), next=page.next)

    async def list_connections(
        self, request: pb.ListConnectionsRequest, principal: Principal
    ) -> pb.ListConnectionsReply:
        selection = _connection_filter(request)
        page = await self._call(ConnectionAdmin.list_connections, principal, selection, request.after, request.limit)
        connections = [pb.Connection(**asdict(each)) for each in page.connections]
        return pb.ListConnectionsReply(connections=connections, next=page.next, missing_servers=page.missing_servers)

    async def close_connections(
        self, request: pb.CloseConnectionsRequest, principal: Principal
    ) -> pb.CloseConnectionsReply:
        selection = _connection_filter(request)
        closed = await self._call(ConnectionAdmin.close_connections, principal, selection, current_address.get())
        return pb.CloseConnectionsReply(count=closed.count, missing_servers=closed.missing_servers)

    async def cancel_message(self, request: pb.CancelMessageRequest, principal: Principal) -> pb.CancelMessageReply:
        return delayed.cancelled_message(await self._call(DelayedAdmin.cancel_message, principal, request.message_id))

    async def list_transactions(
        self, request: pb.ListTransactionsRequest, principal: Principal
    ) -> pb.ListTransactionsReply:
        criteria = TransactionFilter(
            request.in_doubt or request.earlier_epoch,
            request.unanswered,
            request.older_ms,
            request.producer_group,
            earlier_epoch=request.earlier_epoch,
        )
        page = await self._call(TransactionAdmin.list_transactions, principal, criteria, request.after, request.limit)
        return pb.ListTransactionsReply(
            transactions=map(transaction_message, page.transactions),
            next=page.next,
            in_doubt_total=page.in_doubt_total,
            unanswered_total=page.unanswered_total,
            missing_shards=page.missing_shards,
        )

    async def get_transaction(self, request: pb.GetTransactionRequest, principal: Principal) -> pb.GetTransactionReply:
        found, events = await self._call(TransactionAdmin.get_transaction, principal, request.transaction_id)
        return pb.GetTransactionReply(transaction=transaction_message(found), events=map(replies.event, events))

    async def check_transaction(
        self, request: pb.CheckTransactionRequest, principal: Principal
    ) -> pb.CheckTransactionReply:
        sessions = await self._call(TransactionAdmin.check_transaction, principal, request.transaction_id)
        return pb.CheckTransactionReply(sessions=sessions)

    async def decide_transaction(
        self, request: pb.DecideTransactionRequest, principal: Principal
    ) -> pb.DecideTransactionReply:
        decided = await self._call(
            TransactionAdmin.decide_transaction,
            principal,
            request.transaction_id,
            commit=request.commit,
            operator=request.operator,
            reason=request.reason,
        )
        return pb.DecideTransactionReply(transaction=transaction_message(decided))

    async def create_tenant(self, request: pb.CreateTenantRequest, principal: Principal) -> pb.CreateTenantReply:
        tenant = await self._call(TenantAdmin.create_tenant, principal, request.name, quotas.changes_of(request.quotas))
        return pb.CreateTenantReply(tenant=quotas.account_message(tenant))

    async def update_tenant(self, request: pb.UpdateTenantRequest, principal: Principal) -> pb.UpdateTenantReply:
        tenant = await self._call(TenantAdmin.update_tenant, principal, request.name, quotas.changes_of(request.quotas))
        return pb.UpdateTenantReply(tenant=quotas.account_message(tenant))

    async def delete_tenant(self, request: pb.DeleteTenantRequest, principal: Principal) -> pb.DeleteTenantReply:
        await self._call(TenantAdmin.delete_tenant, principal, request.name)
        return pb.DeleteTenantReply()

    async def list_tenants(self, _request: pb.ListTenantsRequest, principal: Principal) -> pb.ListTenantsReply:
        return pb.ListTenantsReply(
            tenants=map(quotas.account_message, await self._call(TenantAdmin.list_tenants, principal))
        )

    async def get_tenant(self, request: pb.GetTenantRequest, principal: Principal) -> pb.GetTenantReply:
        status = await self._call(TenantAdmin.get_tenant, principal, request.name)
        return pb.GetTenantReply(
            tenant=quotas.account_message(status.tenant),
            users=map(quotas.account_message, status.users),
            administrators=status.administrators,
        )

    async def update_user_quotas(
        self, request: pb.UpdateUserQuotasRequest, principal: Principal
    ) -> pb.UpdateUserQuotasReply:
        user = await self._call(
            TenantAdmin.update_user_quotas, principal, request.name, quotas.changes_of(request.quotas)
        )
        return pb.UpdateUserQuotasReply(user=quotas.account_message(user))

    async def update_default_quotas(
        self, request: pb.UpdateDefaultQuotasRequest, principal: Principal
    ) -> pb.DefaultQuotasReply:
        changes = quotas.changes_of(request.quotas)
        found = await self._call(TenantAdmin.update_default_quotas, principal, request.kind, changes)
        return pb.DefaultQuotasReply(quotas=quotas.quotas_message(found))

    async def get_default_quotas(
        self, request: pb.GetDefaultQuotasRequest, principal: Principal
    ) -> pb.DefaultQuotasReply:
        found = await self._call(TenantAdmin.get_default_quotas, principal, request.kind)
        return pb.DefaultQuotasReply(quotas=quotas.quotas_message(found))

    async def get_user_quotas(self, request: pb.GetUserQuotasRequest, principal: Principal) -> pb.GetUserQuotasReply:
        user = await self._call(TenantAdmin.get_user_quotas, principal, request.name)
        return pb.GetUserQuotasReply(user=quotas.account_message(user))

    async def get_cluster_status(
        self, _request: pb.GetClusterStatusRequest, principal: Principal
    ) -> pb.GetClusterStatusReply:
        status = await self._call(NodeAdmin.get_cluster_status, principal)
        nodes, shards = map(replies.node, status.nodes), map(replies.shard, status.shards)
        return pb.GetClusterStatusReply(
            cluster=self._cluster, node=self._call.node, version=status.version, nodes=nodes, shards=shards
        )

    async def list_nodes(self, _request: pb.ListNodesRequest, principal: Principal) -> pb.ListNodesReply:
        nodes = await self._call(NodeAdmin.list_nodes, principal)
        return pb.ListNodesReply(cluster=self._cluster, node=self._call.node, nodes=map(replies.node, nodes))

    async def get_node(self, request: pb.GetNodeRequest, principal: Principal) -> pb.GetNodeReply:
        status, report = await self._call(
            NodeAdmin.get_node, principal, request.node, with_dead_letters=request.counts_dead_letters
        )
        return pb.GetNodeReply(
            cluster=self._cluster, node=replies.node(status), report=replies.node_report(report) if report else None
        )

    async def get_history(self, request: pb.GetHistoryRequest, principal: Principal) -> pb.GetHistoryReply:
        history = await self._call(MonitoringAdmin.get_history, principal, request.limit)
        samples = [pb.HistorySample(**asdict(sample)) for sample in history.samples]
        return pb.GetHistoryReply(cluster=self._cluster, **dict[str, Any](vars(history), samples=samples))

    async def get_flows(self, _request: pb.GetFlowsRequest, principal: Principal) -> pb.GetFlowsReply:
        flows = await self._call(MonitoringAdmin.get_flows, principal)
        return pb.GetFlowsReply(
            cluster=self._cluster,
            node=flows.node,
            producers=[pb.ProducerFlow(**vars(flow)) for flow in flows.producers],
            consumers=[pb.ConsumerFlow(**vars(flow)) for flow in flows.consumers],
        )

    async def list_shards(self, request: pb.ListShardsRequest, principal: Principal) -> pb.ListShardsReply:
        reports = await self._call(NodeAdmin.list_shards, principal, request.first_shard, request.limit)
        return pb.ListShardsReply(
            cluster=self._cluster, node=self._call.node, shards=map(replies.shard_report, reports)
        )

    async def get_shard(self, request: pb.GetShardRequest, principal: Principal) -> pb.GetShardReply:
        report = await self._call(NodeAdmin.get_shard, principal, request.shard)
        return pb.GetShardReply(cluster=self._cluster, node=self._call.node, shard=replies.shard_report(report))

    async def add_node(self, request: pb.AddNodeRequest, principal: Principal) -> pb.AddNodeReply:
        change = await self._call(
            MembershipAdmin.add_node,
            principal,
            request.node,
            zone=request.zone,
            token_lifetime_ms=request.token_lifetime_ms,
            dry_run=request.dry_run,
        )
        return pb.AddNodeReply(**replies.change(change), token=change.token)

    async def remove_node(self, request: pb.RemoveNodeRequest, principal: Principal) -> pb.RemoveNodeReply:
        change = await self._call(MembershipAdmin.remove_node, principal, request.node, dry_run=request.dry_run)
        return pb.RemoveNodeReply(**replies.change(change))

    async def replace_node(self, request: pb.ReplaceNodeRequest, principal: Principal) -> pb.ReplaceNodeReply:
        change = await self._call(
            MembershipAdmin.replace_node,
            principal,
            request.node,
            request.by,
            zone=request.zone,
            token_lifetime_ms=request.token_lifetime_ms,
            dry_run=request.dry_run,
        )
        return pb.ReplaceNodeReply(**replies.change(change), token=change.token)

    async def transfer_shard(self, request: pb.TransferShardRequest, principal: Principal) -> pb.TransferShardReply:
        steps, leader = await self._call(
            MembershipAdmin.transfer_shard, principal, request.shard, request.node, dry_run=request.dry_run
        )
        return pb.TransferShardReply(steps=map(replies.step, steps), leader=leader)

    async def erase_deleted(self, request: pb.EraseDeletedRequest, principal: Principal) -> pb.EraseDeletedReply:
        erasure = await self._call(ErasureAdmin.erase_deleted, principal, request.erasure_id)
        nodes = [pb.NodeErasure(node=node, **vars(status)) for node, status in erasure.nodes.items()]
        return pb.EraseDeletedReply(erasure_id=erasure.id, done=all(node.done for node in nodes), nodes=nodes)

    async def sync_shard_time(self, request: pb.SyncShardTimeRequest, principal: Principal) -> pb.SyncShardTimeReply:
        step_ms = await self._call(MembershipAdmin.sync_shard_time, principal, request.shard, request.caller_time_ms)
        return pb.SyncShardTimeReply(ahead_ms=max(-step_ms, 0), behind_ms=max(step_ms, 0))

    async def resize_cluster(self, request: pb.ResizeClusterRequest, principal: Principal) -> pb.ResizeClusterReply:
        size = await self._call(
            ScalingAdmin.resize_cluster,
            principal,
            shard_count=request.shard_count,
            replication_factor=request.replication_factor,
            dry_run=request.dry_run,
        )
        return pb.ResizeClusterReply(
            shard_count=size.shard_count,
            replication_factor=size.replication_factor,
            steps=map(replies.step, size.steps),
        )

    async def set_zones(self, request: pb.SetZonesRequest, principal: Principal) -> pb.SetZonesReply:
        zones = [NodeZone(each.node, each.zone) for each in request.zones]
        change = await self._call(ZoneAdmin.set_zones, principal, zones, dry_run=request.dry_run)
        return pb.SetZonesReply(steps=map(replies.step, change.steps), warnings=change.warnings)

    async def finish_upgrade(self, request: pb.FinishUpgradeRequest, principal: Principal) -> pb.FinishUpgradeReply:
        features = await self._call(UpgradeAdmin.finish_upgrade, principal, dry_run=request.dry_run)
        return pb.FinishUpgradeReply(features=features)

    async def drain_node(self, request: pb.DrainNodeRequest, principal: Principal) -> pb.DrainNodeReply:
        steps = await self._call(ScalingAdmin.drain_node, principal, request.node, dry_run=request.dry_run)
        return pb.DrainNodeReply(steps=map(replies.step, steps))

    async def undrain_node(self, request: pb.UndrainNodeRequest, principal: Principal) -> pb.UndrainNodeReply:
        await self._call(ScalingAdmin.undrain_node, principal, request.node)
        return pb.UndrainNodeReply()

    async def list_operations(self, request: pb.ListOperationsRequest, principal: Principal) -> pb.ListOperationsReply:
        found = await self._call(MembershipAdmin.list_operations, principal, request.before, request.limit)
        return pb.ListOperationsReply(operations=map(replies.operation, found))

    async def get_operation(self, request: pb.GetOperationRequest, principal: Principal) -> pb.GetOperationReply:
        found = await self._call(MembershipAdmin.get_operation, principal, request.operation)
        return pb.GetOperationReply(operation=replies.operation(found))

    async def cancel_operation(
        self, request: pb.CancelOperationRequest, principal: Principal
    ) -> pb.CancelOperationReply:
        change = await self._call(
            MembershipAdmin.cancel_operation, principal, request.operation, dry_run=request.dry_run
        )
        return pb.CancelOperationReply(**replies.change(change))

    async def get_authority(self, _request: pb.GetAuthorityRequest, principal: Principal) -> pb.GetAuthorityReply:
        return pb.GetAuthorityReply(authority=await self._call(JoinAdmin.get_authority, principal))

    async def join(self, request: pb.JoinRequest, principal: Principal) -> pb.JoinReply:
        admission = await self._call(
            JoinAdmin.join,
            principal,
            token=request.token,
            certificate_request=request.certificate_request,
            client_address=request.client_address,
            peer_address=request.peer_address,
            version=request.version,
            format_version=request.format_version,
            format_version_max=request.format_version_max,
            has_joined=request.has_joined,
            machine_version=request.machine_version,
        )
        return replies.admission(admission, self._cluster)


def _connection_filter(request: pb.ListConnectionsRequest | pb.CloseConnectionsRequest) -> ConnectionFilter:
    return ConnectionFilter(*(getattr(request, name) for name in ConnectionFilter.__struct_fields__))


def snake_case(name: str) -> str:
    """Return `create_topic` for `CreateTopic`."""
    return re.sub(r"(?<=[a-z])(?=[A-Z])", "_", name).lower()
