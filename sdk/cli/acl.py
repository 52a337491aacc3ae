"""`tallymq acl`: grants, by role or by permission."""

from collections.abc import Iterable, Sequence
from typing import Any

import click

from tallymq._shared.slips import futile_grant
from tallymq.admin import Grant, User
from tallymq.admin.access import ROLES
from tallymq.cli.command import Group, Run, parameters, pass_run
from tallymq.cli.printer import Column, item_of
from tallymq.cli.user import GRANT_COLUMNS
from tallymq.cli.values import valid_text

PERMISSIONS = ("describe", "publish", "consume", "decide", "administer")
_OPTIONS = {
    "topic": "--topic",
    "consumer_group": "--group",
    "producer_group": "--producer-group",
    "mqtt_topic": "--mqtt-topic",
    "tenant": "--tenant",
}
_HELP = {
    "mqtt_topic": "An MQTT topic filter, which may contain ${client_id} and ${username}",
    "tenant": "Everything under NAME/",
}


resource_options = parameters(
    *(
        click.option(
            option,
            kind,
            type=valid_text,
            multiple=True,
            metavar="NAME",
            help=_HELP.get(kind, f"A {kind.replace('_', ' ')}, or 'PREFIX*'") + ". Repeatable.",
        )
        for kind, option in _OPTIONS.items()
    ),
    click.option("--all", "everything", is_flag=True, help="The cluster and everything in it."),
)
"""The options that `resources_of` reads."""
_grant_options = parameters(
    click.argument("name", type=valid_text),
    *(
        click.option(option, name, type=click.Choice(choices, case_sensitive=False), multiple=True, help=text)
        for option, name, choices, text in (
            ("--role", "roles", tuple(ROLES), "The permissions for a usual job. Repeatable."),
            ("--permission", "permissions", PERMISSIONS, "A single permission. Repeatable."),
        )
    ),
    resource_options,
)


def _names_in(kind: str, text: str) -> list[str]:
    # Only an MQTT topic can contain a comma.
    return [text] if kind == "mqtt_topic" else [name.strip() for name in text.split(",")]


def resources_of(options: dict[str, Any]) -> list[tuple[str, str]]:
    """Return the kind and pattern of each resource that the options name. Raises a usage error if there is none."""
    found = [(kind, name) for kind in _OPTIONS for text in options[kind] for name in _names_in(kind, text)]
    found += [("cluster", "")] if options["everything"] else []
    if not found:
        raise click.UsageError(f"Say on what: {', '.join(_OPTIONS.values())} or --all.")
    return found


def grants_of(roles: Sequence[str], permissions: Sequence[str], options: dict[str, Any]) -> list[Grant]:
    """Return the grants that the options of `acl grant` name. Raises a usage error."""
    if not roles and not permissions:
        raise click.UsageError("Pass --role or --permission.")
    grants = []
    for kind, pattern in resources_of(options):
        wanted = {Grant(each, kind, pattern) for each in permissions}
        wanted.update(*(Grant.of_role(role, kind, pattern) for role in roles))
        if not wanted:
            raise click.UsageError(f"{_OPTIONS[kind]} does not go with the role {' or '.join(roles)}.")
        grants += sorted(wanted)
    return grants


def _print_grants(run: Run, users: Iterable[User], empty_text: str = "No grants.") -> None:
    items = [{"principal": each.name, **item_of(grant)} for each in users for grant in each.grants]
    run.printer.list(items, (Column("PRINCIPAL", "principal"), *GRANT_COLUMNS), empty_text)


@click.group(cls=Group, examples=("tallymq acl grant billing --role producer --topic invoices", "tallymq acl list"))
def acl() -> None:
    """Who may do what. Grants take effect with `tallymq auth enable`."""


@acl.command(
    examples=(
        "tallymq acl grant billing --role producer --topic 'invoices*' --producer-group billing",
        "tallymq acl grant mailer --role consumer --topic invoices --group mailer",
        "tallymq acl grant fleet --role producer --role consumer --mqtt-topic 'devices/${client_id}/#'",
        "tallymq acl grant jwt:grafana --role viewer --all",
        "tallymq acl grant acme/alice --role admin --tenant acme",
    )
)
@_grant_options
@pass_run
def grant(run: Run, /, name: str, roles: Sequence[str], permissions: Sequence[str], **options: Any) -> None:  # noqa: ANN401
    """Add grants to NAME: a user, a certificate's common name or jwt:SUBJECT. Print all its grants."""
    grants = grants_of(roles, permissions, options)
    user = run.writer.add_grants(name, grants)
    _print_grants(run, [user])
    for kind, pattern in resources_of(options):
        if futile := futile_grant(name, kind, pattern):
            run.printer.say(f"Warning: {futile}")
    if not user.keys and not name.startswith("jwt:"):
        run.printer.say(f"{name} has no access key, so the grants apply to a client certificate with that name.")
    if "consumer" in roles and all(each.kind == "topic" for each in user.grants):
        run.printer.say("Without --group, it can read only as a broadcast consumer.")


@acl.command(examples=("tallymq acl revoke mailer --role consumer --topic invoices --group mailer",))
@_grant_options
@pass_run
def revoke(run: Run, /, name: str, roles: Sequence[str], permissions: Sequence[str], **options: Any) -> None:  # noqa: ANN401
    """Remove grants from NAME, and end the streams that needed them. Print the grants that remain."""
    grants = grants_of(roles, permissions, options)
    _print_grants(run, [run.writer.remove_grants(name, grants)])


@acl.command("list", examples=("tallymq acl list", "tallymq acl list billing"))
@click.argument("name", type=valid_text, required=False)
@pass_run
def list_grants(run: Run, name: str | None) -> None:
    """List the grants of NAME, or of everyone whom you may manage."""
    users = run.reader.list_users() if name is None else [run.reader.describe_user(name)]
    # While authorization is on, the cluster has an administrator. So an empty list means that it is hidden.
    if users or run.reader.auth_status().mode == "off":
        _print_grants(run, users)
    else:
        _print_grants(run, users, "You may not see any grants: that needs `administer` on the cluster or a tenant.")
