"""Every operation has a permission, which is checked first, and its row says what else its handler checks."""

import ast
import inspect
import re
import textwrap
from annotationlib import Format, get_annotations
from collections import defaultdict
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from tallymq.memory import admin as memory_admin
from tallymq.memory import transactions as memory_transactions
from tallymq.proto import admin_pb2
from tallymq.proto.broker_logic.broadcast import ReadOptions
from tallymq.proto.broker_logic.database_relations import Database
from tallymq.proto.broker_logic.dead_letters import Selection
from tallymq.proto.broker_logic.filters import Filter
from tallymq.proto.broker_logic.group_claims import Claim
from tallymq.proto.broker_logic.handler_conflicts import Handler
from tallymq.proto.broker_logic.model import ConsumerOptions, EncodedBatch, Frame, HalfFrame, SessionOptions
from tallymq.proto.broker_logic.purges import Purge
from tallymq.proto.broker_logic.reconciliation import Redelivery, Scan
from tallymq.proto.broker_logic.resets import ResetRequest
from tallymq.proto.broker_logic.search import Search
from tallymq.proto.broker_logic.topics import TopicChanges
from tallymq.proto.broker_logic.trace import Trace
from tallymq.service.core.access.authorizer import UNRESOLVED, Action, Authorizer, Principal
from tallymq.service.core.admin.access.audit import AuditFilter
from tallymq.service.core.admin.transactions.handlers import TransactionFilter
from tallymq.service.core.clients.registry import ConnectionFilter
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding.codec import signature_of
from tallymq.service.core.operations.model import Also, Servers
from tallymq.service.features import admin_handlers
from tallymq.service.features.mirrors.model import Login, Read
from tallymq.service.features.remoting.model import Place
from tallymq.service.features.webhooks.admin import WebhookSettings
from tallymq.service.fronts.admin.handlers import Admin, snake_case
from tallymq.txn.model.access import AccessKey, Grant
from tallymq.txn.model.commands import LeasedRange, UpdateGroup
from tallymq.txn.model.mirror import Mirror
from tallymq.txn.model.types import GroupOptions
from tests.support.operations import BY_NAME, ROWS, admin_of
from tests.support.service.checks import id_of, prepare

SERVICE = Path(__file__).parents[3] / "service"
ARGUMENTS = {
    "str": "",
    "str | None": None,
    "int": 0,
    "bytes": b"",
    "bool": False,
    "Will | None": None,
    "AccessKey": AccessKey("", b""),
    "AuditFilter": AuditFilter(),
    "ConnectionFilter": ConnectionFilter(),
    "ConsumerOptions": ConsumerOptions("", "", 1),
    "FenceSource": SimpleNamespace(topic=""),
    "Filter": Filter(),
    "Filter | None": None,
    "Frame": Frame([EncodedBatch("", b"", [])]),
    "Grant": Grant("", ""),
    "HalfFrame": HalfFrame([], ""),
    "Handler": Handler(""),
    "Claim": Claim(Database("", "", "")),
    "Retry": SimpleNamespace(group="", topic=""),
    "LeasedRange": LeasedRange("", 0, 0, 0, 0),
    "Login": Login(),
    "Mirror": Mirror("", "", (), ()),
    "Place": Place("", "", 0, 0),
    "Purge": Purge(),
    "Read": Read("", 0, (), (), 0, 0),
    "ReadOptions": ReadOptions(""),
    "ResetRequest": ResetRequest("", ""),
    "RetainMqttMessage": SimpleNamespace(topic=""),
    "Redelivery": Redelivery("", "", 0, 0, ()),
    "Scan": Scan("", ""),
    "Search": Search(""),
    "Trace": Trace(),
    "Selection": Selection("", ""),
    "TopicChanges": TopicChanges(),
    "TransactionFilter": TransactionFilter(),
    "UpdateGroup": UpdateGroup("", GroupOptions(), ()),
    "WebhookSettings": WebhookSettings(),
}
"""By annotation. Any other argument is a collection."""
FOR_SERVERS = {
    "admin.erasure.read_index": Servers.CERTIFIED,
    "admin.erasure.erase_locally": Servers.CERTIFIED,
    "unfiltered.follow_leases": Servers.CERTIFIED,
    **dict.fromkeys(("mqtt.poll", "mqtt.save_session", "mqtt.close_session", "mqtt.note_refusal"), Servers.ALL),
    **dict.fromkeys(("verifier.verify", "admin.webhooks.assigner.heartbeat"), Servers.CERTIFIED),
}


class Denied(Exception):
    pass


def test_every_operation_has_a_name_of_its_own_and_a_permission():
    assert len(BY_NAME) == len(ROWS)
    assert {name: row.needs for name, row in BY_NAME.items() if not callable(row.needs)} == FOR_SERVERS
    for name, row in BY_NAME.items():
        assert ("principal" in signature_of(row.handler).arguments.type.__struct_fields__) == callable(row.needs), name


def test_every_public_coroutine_that_takes_a_principal_is_an_operation():
    handlers = {row.handler for _, row in ROWS}
    for kind in {kind for kind, row in ROWS if callable(row.needs)}:
        for name, function in inspect.getmembers(kind, inspect.iscoroutinefunction):
            is_internal = name.startswith("_") or "principal" not in inspect.signature(function).parameters
            assert is_internal or function in handlers, function


def own_checks(kind, function):
    """Return what a function asks the authorizer, also through the methods and functions beside it."""
    found = Also.NOTHING
    for node in ast.walk(ast.parse(textwrap.dedent(inspect.getsource(function)))):
        owner, _, name = (
            ast.unparse(node).rpartition(".") if isinstance(node, ast.Attribute | ast.Name) else ("", "", "")
        )
        if owner.endswith("authorizer"):
            found |= Also.RECHECKS if name.startswith("authorize") else Also.NOTHING
            found |= Also.FILTERS if name in ("allows", "shows", "owner_of_decisions") else Also.NOTHING
        used = {"self": vars(kind), "": function.__globals__}.get(owner, {}).get(name)
        if inspect.isfunction(used) and used is not function and used.__module__ == function.__module__:
            found |= own_checks(kind, used)
    return found


@pytest.mark.long
def test_a_row_says_what_its_handler_checks_itself():
    assert {row.name: row.also for _, row in ROWS} == {row.name: own_checks(kind, row.handler) for kind, row in ROWS}


@pytest.mark.parametrize("is_forwarded", [False, True])
async def test_every_operation_is_authorized_before_it_validates_or_acts(instant, monkeypatch, is_forwarded):
    def deny(_authorizer, principal, action, _resource):
        raise Denied(principal, action)

    monkeypatch.setattr(Authorizer, "authorize", deny)
    dispatcher, caller, actions = instant.node.parts.broker.dispatcher, Principal("leia"), {}
    for row in [row for name, row in BY_NAME.items() if name not in FOR_SERVERS]:
        _, _, *parameters = inspect.signature(row.handler, annotation_format=Format.STRING).parameters.values()
        required = {each.name: ARGUMENTS.get(each.annotation, ()) for each in parameters if each.default is each.empty}
        if is_forwarded:
            call = dispatcher.serve(row.name)[1]("peer", **row.bind([caller], required))
        else:
            call = dispatcher.run(row, [caller], required)
        with pytest.raises(Denied) as denied:
            await call
        principal, actions[row.short_name] = denied.value.args
        assert principal == caller
    assert {name for name, action in actions.items() if action is Action.FORCE_DECISION} == {"decide_transaction"}
    assert {name for name, action in actions.items() if action is Action.CHANGE_NODES} == {
        "add_node", "remove_node", "replace_node", "transfer_shard", "sync_shard_time", "cancel_operation",
        "erase_deleted",
        "resize_cluster", "drain_node", "undrain_node", "set_zones", "finish_upgrade",
    }  # fmt: skip


async def test_the_fast_path_and_the_streams_need_what_their_operations_need(instant, monkeypatch):
    asked = []
    monkeypatch.setattr(Authorizer, "authorize", lambda _authorizer, *question: asked.append(question))
    broker, ann, options = instant.node.parts.broker, Principal("ann"), ConsumerOptions("g", "t", 1)
    batches = [EncodedBatch("t", b"", [])]
    for name, direct, arguments in (
        ("publish", broker.submit_publish, [Frame(batches)]),
        ("prepare", broker.submit_prepare, [HalfFrame(batches, "g")]),
        ("decide_batches", broker.submit_decisions, ["g", []]),
        ("decide_batches", lambda *_: broker.check_session(ann, SessionOptions("g", 1)), ["g", []]),
        ("fetch", partial(broker.subscribe, sink=None), [options]),
    ):
        with suppress(Refused):
            direct(ann, *arguments)
        by_direct, asked[:] = asked[:], []
        BY_NAME[name].needs(instant.node.parts.access.authorizer, **BY_NAME[name].bind([ann, *arguments], {}))
        assert by_direct == asked != []
        asked.clear()


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("name", ["admin.topics.rename_topic", "admin.backups.rename_backup", "fly", ""])
async def test_an_unknown_operation_is_taken_for_that_of_a_newer_node(instant, name):
    with pytest.raises(Refused, match="UPGRADE_UNFINISHED"):
        instant.node.parts.broker.dispatcher.serve(name)


def requests_of(*kinds):
    """Return the public methods that take a request of the Admin service, each with the name of that request."""
    return {
        name: found[1]
        for kind in kinds
        for name, function in inspect.getmembers(kind, inspect.isfunction)
        for annotation in list(get_annotations(function, format=Format.STRING).values())[:1]
        if not name.startswith("_") and (found := re.fullmatch(r"pb\.(\w+Request)", annotation))
    }


def test_the_methods_of_the_admin_service_and_their_handlers_match_one_to_one():
    expected = defaultdict(dict)
    for method in admin_pb2.DESCRIPTOR.services_by_name["Admin"].methods:
        expected[admin_handlers(method.name) or Admin][snake_case(method.name)] = method.input_type.name
    assert {kind: requests_of(kind) for kind in expected} == expected


def test_each_handler_of_the_broker_in_memory_is_named_after_its_request():
    found = requests_of(memory_admin.Admin, memory_transactions.Transactions)
    assert "create_topic" in found
    assert list(found) == [snake_case(request.removesuffix("Request")) for request in found.values()]


async def test_calls_by_id_are_authorized_again_for_what_they_find(instant, monkeypatch):
    def deny_named(_authorizer, _principal, action, resource):
        if resource.name != UNRESOLVED:
            raise Denied(action, resource)

    await instant.create_topic(queue_count=1)
    await prepare(instant, "a")
    admin, caller, before = admin_of(instant.node.parts.broker).transactions, Principal("leia"), instant.state()
    half = (await admin.get_transaction(caller, id_of(0)))[0].half
    monkeypatch.setattr(Authorizer, "authorize", deny_named)
    group, forced = ("producer_group", half.producer_group), {"commit": True, "operator": "leia", "reason": "r"}
    for use_case, keywords, expected in (
        (admin.get_message, {}, (Action.BROWSE, ("topic", half.topic))),
        (admin.get_transaction, {}, (Action.DESCRIBE, group)),
        (admin.check_transaction, {}, (Action.ADMINISTER, group)),
        (admin.decide_transaction, forced, (Action.FORCE_DECISION, group)),
    ):
        with pytest.raises(Denied) as denied:
            await use_case(caller, id_of(0), **keywords)
        assert denied.value.args == expected
    assert instant.state() == before


@pytest.mark.long
def test_only_decide_transaction_can_build_a_command_with_operator_rights() -> None:
    """The state machine grants those rights by the prefix of `decided_by`, so no client text may start that field."""
    others, forcing = 0, []
    for path in SERVICE.rglob("*.py"):
        source = path.read_text(encoding="utf-8")
        for call in ast.walk(ast.parse(source)) if "Decide" in source else ():
            if isinstance(call, ast.Call) and ast.unparse(call.func).rpartition(".")[2] == "Decide":
                named = {each.arg: each.value for each in call.keywords}
                decided_by = ast.unparse(named.get("decided_by") or call.args[-1 if "decisions" in named else -2])
                assert decided_by == "'call'" or decided_by.startswith("f'check "), path
                others += 1
            elif isinstance(call, ast.Call) and ast.unparse(call.func).endswith("Decide.forced"):
                forcing.append(path.relative_to(SERVICE).as_posix())
    assert others
    assert forcing == ["core/admin/transactions/handlers.py"]
