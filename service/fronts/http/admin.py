"""The routes for operators. Each is a row that maps a path to a method of proto/admin.proto."""

import re
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec import Struct

from tallymq.proto import admin_pb2, frames_pb2
from tallymq.proto.broker_logic.dead_letters import AnyRequest
from tallymq.service.core.errors import Refused
from tallymq.service.fronts.admin.handlers import Admin
from tallymq.service.fronts.http import transcoding
from tallymq.service.fronts.http.dead_letters import across_queues
from tallymq.service.fronts.http.deliveries import listed
from tallymq.service.fronts.http.messages import CheckedMessage, StringForm
from tallymq.service.fronts.http.routes import Call, Route

_METHODS = admin_pb2.DESCRIPTOR.services_by_name["Admin"].methods_by_name


class BrowsedMessage(CheckedMessage):
    """A visible message."""

    offset: int
    visible_time_ms: int


class BrowseReply(Struct):
    """Consecutive messages, and the offset to ask for next."""

    messages: list[BrowsedMessage]
    next_offset: int
    next_offset_str: StringForm


def _browsed(reply: frames_pb2.BrowseReply | frames_pb2.FindMessagesReply) -> BrowseReply:
    found = [
        BrowsedMessage(
            id=each.message_id.hex(),
            topic=each.topic,
            offset=each.offset,
            visible_time_ms=each.time_ms,
            **transcoding.record_fields(each.record),
        )
        for each in listed(reply.deliveries)
    ]
    return BrowseReply(found, reply.next_offset, str(reply.next_offset))


class FindMessagesReply(BrowseReply):
    """The messages found. The scan is complete once `next_offset` has reached `end_offset`."""

    end_offset: int


def _found(reply: frames_pb2.FindMessagesReply) -> FindMessagesReply:
    return FindMessagesReply(_browsed(reply).messages, reply.next_offset, str(reply.next_offset), reply.end_offset)


async def _run(call: Call, name: str, request: object) -> object:
    core = call.core
    handler = partial(Admin(core, core.forwarding.call).answer, name)
    if isinstance(request, AnyRequest):
        return await across_queues(handler, request, call.principal)
    reply = await handler(request, call.principal)
    if isinstance(request, admin_pb2.GetNodeRequest) and reply.node.connected and not reply.HasField("report"):
        # Only a node itself has its report, and the caller may be unable to reach it.
        with suppress(Refused):
            return await Admin(core, core.forwarding.at(request.node)).get_node(request, call.principal)
    return reply


def _route(
    line: str,
    name: str,
    required: Collection[str] = (),
    reply: type[Struct] | None = None,
    to_json: Callable[[Any], object] = transcoding.to_json,
) -> Route:
    """Return the route of a method. Fields outside the path go in the query of a GET or DELETE, else in the body."""
    verb, path = line.split()
    method = _METHODS[name]
    in_path = re.findall(r"{(\w+)}", path)
    fields = transcoding.fields_of(method.input_type)
    in_body = [each for each in fields if each.name not in in_path and verb in ("PUT", "POST", "PATCH")]
    in_url = [each for each in fields if each not in in_body]

    async def handle(call: Call) -> object:
        request = getattr(admin_pb2, method.input_type.name)()
        for given in filter(None, (call.parameters, call.body)):
            transcoding.fill(request, given)
        result = await _run(call, name, request)
        return to_json(result) if method.output_type.fields else None

    return Route(
        verb,
        path,
        name,
        transcoding.comments()[method.input_type.name],
        handle,
        parameters=transcoding.request_type(f"{name}Parameters", in_url, (*in_path, *required)),
        body=transcoding.request_type(method.input_type.name, in_body, required) if in_body else None,
        reply=reply or (transcoding.reply_type(method.output_type) if method.output_type.fields else None),
        call=f"Admin.{name}",
    )


ADMIN_ROUTES = (
    _route("GET /v1/topics", "ListTopics"),
    _route("PUT /v1/topics/{name}", "CreateTopic"),
    _route("PATCH /v1/topics/{name}", "UpdateTopic"),
    _route("GET /v1/topics/{name}", "GetTopic"),
    _route("DELETE /v1/topics/{name}", "DeleteTopic"),
    _route("POST /v1/topics/{topic}/queues/{queue}/purge", "PurgeTopic"),
    _route("GET /v1/topics/{topic}/queues/{queue}/messages", "Browse", reply=BrowseReply, to_json=_browsed),
    _route("GET /v1/topics/{topic}/queues/{queue}/search", "FindMessages", reply=FindMessagesReply, to_json=_found),
    _route("GET /v1/topics/{topic}/queues/{queue}/trace", "TraceQueue"),
    _route("GET /v1/shards/{shard}/trace", "TraceTransactions"),
    _route("GET /v1/messages/{message_id}", "GetMessage"),
    _route("POST /v1/messages/{message_id}/cancel", "CancelMessage"),
    _route("GET /v1/topics/{topic}/delayed-messages", "ListDelayedMessages"),
    _route("GET /v1/groups", "ListGroups"),
    _route("PUT /v1/groups/{name}", "PutGroup"),
    _route("PATCH /v1/groups/{name}", "UpdateGroup"),
    _route("POST /v1/topics/{topic}/groups/{group}/reset", "ResetGroup", ["to"]),
    _route("POST /v1/topics/{topic}/groups/{group}/leave", "LeaveTopic"),
    _route("POST /v1/topics/{topic}/groups/{group}/start", "StartGroup", ["like"]),
    _route("POST /v1/groups/{group}/move", "MoveGroup", ["database"]),
    _route("GET /v1/groups/{name}", "GetGroup"),
    _route("DELETE /v1/groups/{name}", "DeleteGroup"),
    _route("GET /v1/groups/{group}/unfinished-messages", "ListUnfinishedMessages"),
    _route("POST /v1/topics/{topic}/groups/{group}/queues/{queue}/retry", "RetryMessages"),
    _route("GET /v1/topics/{topic}/groups/{group}/dead-letters", "ListDeadLetters"),
    _route("DELETE /v1/topics/{topic}/groups/{group}/dead-letters", "DeleteDeadLetters", ["queue"]),
    _route("GET /v1/topics/{topic}/groups/{group}/dead-letters/messages", "BrowseDeadLetters"),
    _route("POST /v1/topics/{topic}/groups/{group}/dead-letters/redrive", "RedriveDeadLetters"),
    _route("POST /v1/topics/{topic}/groups/{group}/dead-letters/redrive-unless-overtaken", "RedriveUnlessOvertaken"),
    _route("POST /v1/topics/{topic}/groups/{group}/dead-letters/discard", "DiscardDeadLetters"),
    _route("GET /v1/topics/{topic}/groups/{group}/queues/{queue}/messages", "ScanGroup"),
    _route("POST /v1/topics/{topic}/groups/{group}/queues/{queue}/redeliver", "RedeliverMessages"),
    _route("GET /v1/transactions", "ListTransactions"),
    _route("GET /v1/transactions/{transaction_id}", "GetTransaction"),
    _route("POST /v1/transactions/{transaction_id}/check", "CheckTransaction"),
    _route("POST /v1/transactions/{transaction_id}/decision", "DecideTransaction", ["commit", "operator", "reason"]),
    _route("GET /v1/mqtt-sessions", "ListMqttSessions"),
    _route("DELETE /v1/mqtt-sessions/{session_id}", "DeleteMqttSession"),
    _route("GET /v1/topics/{topic}/retained-messages", "ListRetainedMessages"),
    _route("DELETE /v1/topics/{topic}/retained-messages", "DeleteRetainedMessage", ["name"]),
    _route("PUT /v1/mirrors/{name}", "CreateMirror", ["servers", "topics"]),
    _route("GET /v1/mirrors", "ListMirrors"),
    _route("GET /v1/mirrors/{name}", "GetMirror"),
    _route("DELETE /v1/mirrors/{name}", "DeleteMirror"),
    _route("PUT /v1/webhooks/{name}", "CreateWebhook", ["url", "secret"]),
    _route("PATCH /v1/webhooks/{name}", "UpdateWebhook"),
    _route("DELETE /v1/webhooks/{name}", "DeleteWebhook"),
    _route("GET /v1/webhooks/{name}", "GetWebhook"),
    _route("GET /v1/webhooks", "ListWebhooks"),
    _route("PUT /v1/tenants/{name}", "CreateTenant"),
    _route("PATCH /v1/tenants/{name}", "UpdateTenant"),
    _route("DELETE /v1/tenants/{name}", "DeleteTenant"),
    _route("GET /v1/tenants", "ListTenants"),
    _route("GET /v1/tenants/{name}", "GetTenant"),
    _route("PATCH /v1/users/{name}/quotas", "UpdateUserQuotas"),
    _route("GET /v1/users/{name}/quotas", "GetUserQuotas"),
    _route("PATCH /v1/default-quotas/{kind}", "UpdateDefaultQuotas"),
    _route("GET /v1/default-quotas/{kind}", "GetDefaultQuotas"),
    _route("PUT /v1/users/{name}", "CreateUser", ["key_id", "secret_sha256"]),
    _route("GET /v1/users", "ListUsers"),
    _route("GET /v1/users/{name}", "GetUser"),
    _route("DELETE /v1/users/{name}", "DeleteUser"),
    _route("POST /v1/users/{name}/suspend", "SuspendUser"),
    _route("POST /v1/users/{name}/resume", "ResumeUser"),
    _route("PUT /v1/users/{name}/keys/{key_id}", "AddUserKey", ["secret_sha256"]),
    _route("DELETE /v1/users/{name}/keys/{key_id}", "DeleteUserKey"),
    _route("POST /v1/users/{name}/grant", "AddGrants", ["grants"]),
    _route("POST /v1/users/{name}/revoke", "RemoveGrants", ["grants"]),
    _route("PUT /v1/auth", "SetAuthMode", ["mode"]),
    _route("GET /v1/auth", "GetAuthStatus"),
    _route("GET /v1/auth/permission", "GetPermission", ["permission", "kind"]),
    _route("GET /v1/audit", "ListAuditRecords"),
    _route("GET /v1/connections", "ListConnections"),
    _route("POST /v1/connections/close", "CloseConnections"),
    _route("GET /v1/cluster", "GetClusterStatus"),
    _route("GET /v1/nodes", "ListNodes"),
    _route("POST /v1/nodes", "AddNode", ["node"]),
    _route("GET /v1/nodes/{node}", "GetNode"),
    _route("DELETE /v1/nodes/{node}", "RemoveNode"),
    _route("POST /v1/nodes/{node}/replace", "ReplaceNode", ["by"]),
    _route("GET /v1/history", "GetHistory"),
    _route("GET /v1/flows", "GetFlows"),
    _route("GET /v1/shards", "ListShards"),
    _route("GET /v1/shards/{shard}", "GetShard"),
    _route("POST /v1/shards/{shard}/transfer", "TransferShard", ["node"]),
    _route("POST /v1/shards/{shard}/sync-time", "SyncShardTime"),
    _route("POST /v1/cluster/erase", "EraseDeleted"),
    _route("POST /v1/cluster/resize", "ResizeCluster"),
    _route("POST /v1/cluster/zones", "SetZones", ["zones"]),
    _route("POST /v1/cluster/finish-upgrade", "FinishUpgrade"),
    _route("POST /v1/nodes/{node}/drain", "DrainNode"),
    _route("POST /v1/nodes/{node}/undrain", "UndrainNode"),
    _route("GET /v1/operations", "ListOperations"),
    _route("GET /v1/operations/{operation}", "GetOperation"),
    _route("POST /v1/operations/{operation}/cancel", "CancelOperation"),
)
