"""Every operation and each argument of a change is classified for the audit log."""

import inspect
from pathlib import Path
from typing import get_args, get_type_hints

from tallymq.service.core.audit import catalog
from tests.support.operations import BY_NAME

AUDITED = [row for row in BY_NAME.values() if row.audit]
CHANGES = {
    *("create_topic", "update_topic", "delete_topic", "put_group", "update_group", "delete_group", "reset_group"),
    *("delete_dead_letters", "remove", "check_transaction", "decide_transaction"),
    *("redeliver_messages", "redrive_unless_overtaken", "purge_topic", "retry_messages", "leave_topic"),
    *("start_group", "move_group", "redrive_in_order"),
    *("resize_cluster", "drain_node", "undrain_node", "set_zones", "finish_upgrade"),
    *("begin_backup", "confirm_backup", "end_backup"),
    *("add_node", "remove_node", "replace_node", "transfer_shard", "sync_shard_time", "cancel_operation", "join"),
    "close_connections",
    "erase_deleted",
    *("create_mirror", "delete_mirror"),
    *("delete_mqtt_session", "delete_retained_message"),
    *("create_webhook", "update_webhook", "delete_webhook"),
    *("create_tenant", "update_tenant", "delete_tenant", "update_user_quotas", "update_default_quotas"),
    *("suspend_user", "resume_user"),
    *("create_user", "delete_user", "add_key", "delete_key", "add_grants", "remove_grants", "set_auth_mode"),
    *("recover_administrator", "claim_filter", "hold_filter", "release_filter", "copy_filter"),
}
OMITTED = {
    "excluded",
    *("source", "tls_ca", "tls_certificate", "tls_key", "credential", "sealed_secrets", "session", "pause_ms"),
    *("token", "certificate_request", "format_version", "format_version_max", "has_joined", "machine_version"),
    *("topic_id", "offsets", "following", "planned_offsets", "caller_time_ms", "is_retention_explicit"),
    *("dry_run", "request_id", "after", "limit", "redrive", "digest", "created_ms", "secret", "sealed_secret"),
    *("owner", "is_orphaned", "holds_messages", "left_ms", "is_idle", "filter_setter", "inherited_filter_ms"),
    "mirrored_until_ms",
    *("own_name", "own_id"),
}


def test_every_administrative_operation_is_a_read_or_an_audited_change():
    assert {row.short_name for row in AUDITED} == CHANGES
    others = [row for name, row in BY_NAME.items() if name.startswith("admin.") and not row.audit]
    assert {row.short_name for row in others if not row.retry} == {"browse", "browse_for_mirror"}


def leaves(hints):
    for name, hint in hints.items():
        structs = [each for each in (hint, *get_args(hint)) if inspect.isclass(each) and catalog.field_names(each)]
        if name in ("principal", "return"):
            continue
        if structs and name not in catalog.RECORDED:
            fields = get_type_hints(structs[0])
            yield from leaves({field: fields[field] for field in catalog.field_names(structs[0])})
        else:
            yield name


def test_every_argument_of_a_change_is_either_recorded_or_omitted():
    names = {name for row in AUDITED for name in leaves(get_type_hints(row.handler))}
    assert names - catalog.RECORDED - OMITTED == set()
    assert not catalog.RECORDED & OMITTED


def test_the_resource_of_a_change_is_one_of_its_arguments():
    for row in AUDITED:
        assert row.audit.argument in ("", *leaves(get_type_hints(row.handler))), row.name


def test_no_handler_proposes_past_the_audit_log():
    """Only `Cluster.ask` and `Cluster.require` record the call first."""
    assert [row.name for row in AUDITED if ".propose(" in Path(inspect.getfile(row.handler)).read_text()] == []
