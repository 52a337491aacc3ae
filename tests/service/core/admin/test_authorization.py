"""Every administration use case is authorized first, and only one of them can force a decision."""

from __future__ import annotations

import ast
import inspect
from pathlib import Path

import pytest

from tallymq.proto import admin_pb2
from tallymq.proto.broker_logic.dead_letters import Selection
from tallymq.proto.broker_logic.resets import ResetRequest
from tallymq.proto.broker_logic.search import Search
from tallymq.proto.broker_logic.topics import TopicChanges
from tallymq.service.core.access import UNRESOLVED, Action, Authorizer, Principal
from tallymq.service.core.admin.audit import AuditFilter
from tallymq.service.core.admin.transactions import TransactionFilter
from tallymq.service.features.mirrors.model import Login, Read
from tallymq.service.features.webhooks.admin import WebhookSettings
from tallymq.txn.model.access import AccessKey, Grant
from tallymq.txn.model.commands import UpdateGroup
from tallymq.txn.model.mirror import Mirror
from tallymq.txn.model.types import GroupOptions
from tests.service.core.transactions.test_checks import id_of, prepare
from tests.service.running import Running

SERVICE = Path(__file__).parents[4] / "service"
ARGUMENTS = {"str": "", "int": 0, "bytes": b"", "bool": False, "TransactionFilter": TransactionFilter()}
ARGUMENTS["AuditFilter"] = AuditFilter()
ARGUMENTS |= {"Mirror": Mirror("", "", (), ()), "Login": Login(), "Read": Read("", 0, (), (), 0, 0)}
ARGUMENTS["Sequence[str]"] = ()
ARGUMENTS["WebhookSettings"] = WebhookSettings()
ARGUMENTS["TopicChanges"] = TopicChanges()
ARGUMENTS["dict[str, int]"] = {}
ARGUMENTS["UpdateGroup"] = UpdateGroup("", GroupOptions(), ())
ARGUMENTS |= {"ResetRequest": ResetRequest("", ""), "Search": Search(""), "Selection": Selection("", "")}
ARGUMENTS |= {"AccessKey": AccessKey("", b""), "Grant": Grant("", ""), "Sequence[Grant]": ()}


class Denied(Exception):
    pass


async def test_every_use_case_is_authorized_before_it_validates_or_acts(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    def deny(_authorizer, principal, action, _resource):
        raise Denied(principal, action)

    monkeypatch.setattr(Authorizer, "authorize", deny)
    core, caller, actions = instant.node.parts.broker.admin, Principal("leia"), {}
    for subject in (core, *(each for each in vars(core).values() if not isinstance(each, str))):
        for name, use_case in inspect.getmembers(subject, inspect.ismethod):
            if name.startswith("_") or use_case.__self__ is not subject:
                continue
            _, *parameters = inspect.signature(use_case).parameters.values()
            required = {each.name: ARGUMENTS[each.annotation] for each in parameters if each.default is each.empty}
            with pytest.raises(Denied) as denied:
                await use_case(caller, **required)
            principal, actions[name] = denied.value.args
            assert principal == caller
    del actions["list_streams"]  # Only other nodes call it.
    # One use case both redrives and discards dead letters, and no front offers the recovery of an administrator.
    assert len(actions) == len(admin_pb2.DESCRIPTOR.services_by_name["Admin"].methods)
    assert {name for name, action in actions.items() if action is Action.FORCE_DECISION} == {"decide_transaction"}
    assert {name for name, action in actions.items() if action is Action.CHANGE_NODES} == {
        "add_node", "remove_node", "replace_node", "transfer_shard", "cancel_operation",
        "resize_cluster", "drain_node", "undrain_node",
    }  # fmt: skip


async def test_calls_by_id_are_authorized_again_for_what_they_find(instant, monkeypatch):
    def deny_named(_authorizer, _principal, action, resource):
        if resource.name != UNRESOLVED:
            raise Denied(action, resource)

    await instant.create_topic(queue_count=1)
    await prepare(instant, "a")
    admin, caller, before = instant.node.parts.broker.admin.transactions, Principal("leia"), instant.state()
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


def test_only_decide_transaction_can_build_a_command_with_operator_rights() -> None:
    """The state machine grants those rights by the prefix of `decided_by`, so no client text may start that field."""
    others, forcing = 0, []
    for path in SERVICE.rglob("*.py"):
        for call in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(call, ast.Call) and ast.unparse(call.func).rpartition(".")[2] == "Decide":
                named = {each.arg: each.value for each in call.keywords}
                decided_by = ast.unparse(named.get("decided_by") or call.args[-1 if "decisions" in named else -2])
                assert decided_by == "'call'" or decided_by.startswith("f'check "), path
                others += 1
            elif isinstance(call, ast.Call) and ast.unparse(call.func).endswith("Decide.forced"):
                forcing.append(path.relative_to(SERVICE).as_posix())
    assert others
    assert forcing == ["core/admin/transactions.py"]
