"""The permissions that rows share. Each is called with the authorizer and the call's arguments, and raises Refused."""

from operator import attrgetter
from typing import Any

from tallymq.proto.broker_logic.dead_letters import Selection
from tallymq.proto.broker_logic.model import ConsumerOptions, Frame, HalfFrame, Ranges
from tallymq.service.core.access.authorizer import CLUSTER, UNRESOLVED, Action, Authorizer, Principal, Resource
from tallymq.service.core.access.policy import Kind
from tallymq.service.core.operations.model import Permission

_topic_of = attrgetter("topic")


def may(action: Action, kind: Kind = "cluster", argument: str = "") -> Permission:
    """Require an action on the resource that an argument (or `argument.field`) names, or else on all of its kind."""
    name, _, field = argument.partition(".")
    field_of = attrgetter(field) if field else str

    def permission(authorizer: Authorizer, principal: Principal, **arguments: Any) -> None:  # noqa: ANN401
        authorizer.authorize(principal, action, Resource(kind, field_of(arguments[name]) if name else ""))

    return permission


def may_some(action: Action, kind: Kind) -> Permission:
    """Require an action on at least one resource of a kind. The handler learns later which one the call concerns."""
    return lambda authorizer, principal, **_: authorizer.authorize(principal, action, Resource(kind, UNRESOLVED))


def both(first: Permission, second: Permission) -> Permission:
    """Require two permissions."""
    return lambda authorizer, **arguments: (first(authorizer, **arguments), second(authorizer, **arguments))


def see_status(action: Action) -> Permission:
    """Require an action on the cluster, for a call that shows only its status. See `Principal.for_status`."""
    return lambda authorizer, principal, **_: authorizer.authorize(principal.for_status(), action, CLUSTER)


identified = may(Action.DISCOVER)
describe_cluster = may(Action.DESCRIBE)
manage_cluster = may(Action.MANAGE_ACCESS)


def route(authorizer: Authorizer, principal: Principal, topics: list[str]) -> None:
    """Require an identity, and the right to describe each topic."""
    authorizer.authorize(principal, Action.DISCOVER, CLUSTER)
    for topic in set(topics):
        authorizer.authorize(principal, Action.DESCRIBE, Resource("topic", topic))


def own_status(authorizer: Authorizer, principal: Principal) -> None:
    """Require an identity, as for the cluster's status.

    The console asks this to learn whether a browser must sign in, so the audit log records no denial of an anonymous
    caller here.
    """
    caller = principal.for_status()
    if not caller.name and not caller.credential and (denial := authorizer.denial(caller, Action.DISCOVER, CLUSTER)):
        raise denial
    authorizer.authorize(caller, Action.DISCOVER, CLUSTER)


def own_quotas(authorizer: Authorizer, principal: Principal) -> None:
    """Require an identity."""
    authorizer.authorize(principal, Action.DISCOVER, Resource("user", principal.name))


def produce(authorizer: Authorizer, principal: Principal, frame: Frame) -> set[str]:
    """Authorize each topic of a frame once, and return the topics."""
    topics = set(map(_topic_of, frame.batches))
    for topic in topics:
        authorizer.authorize(principal, Action.PUBLISH, Resource("topic", topic))
    if type(frame) is HalfFrame:
        # The group's producers will get its checks.
        authorizer.authorize(principal, Action.DECIDE, Resource("producer_group", frame.producer_group))
    return topics


def produce_anything(authorizer: Authorizer, principal: Principal) -> None:
    """Require the right to publish to some topic, or to decide for some group."""
    if not authorizer.policy.allows(principal.name, Action.DECIDE, Resource("producer_group", UNRESOLVED)):
        authorizer.authorize(principal, Action.PUBLISH, Resource("topic", UNRESOLVED))
    authorizer.authorize(principal, Action.DISCOVER, CLUSTER)


def decide(authorizer: Authorizer, principal: Principal, group: str, **_: object) -> None:
    """Require the right to decide for a producer group."""
    authorizer.authorize(principal, Action.DECIDE, Resource("producer_group", group))


def remove_dead_letters(authorizer: Authorizer, principal: Principal, selection: Selection, **_: object) -> None:
    """Require the right to administer the group. To select by reason, the caller must be able to read the topic."""
    authorizer.authorize(principal, Action.ADMINISTER, Resource("consumer_group", selection.group))
    # A reason may quote the body, and the counts of dry runs would spell it out.
    action = Action.BROWSE if selection.reason else Action.DESCRIBE
    authorizer.authorize(principal, action, Resource("topic", selection.topic))


def consume(authorizer: Authorizer, principal: Principal, group: str, topic: str = UNRESOLVED, **_: object) -> None:
    """Require the right to consume a topic as a group. Without a topic, some topic will do."""
    authorizer.authorize(principal, Action.CONSUME, Resource("consumer_group", group))
    authorizer.authorize(principal, Action.CONSUME, Resource("topic", topic))


def fetch(authorizer: Authorizer, principal: Principal, options: ConsumerOptions, **_: object) -> None:
    """As `consume`, for the group and the topic of a consumer."""
    consume(authorizer, principal, options.group, options.topic)


def settle(authorizer: Authorizer, principal: Principal, group: str, ranges: Ranges, **_: object) -> None:
    """As `consume`, once for each topic of the leased ranges."""
    authorizer.authorize(principal, Action.CONSUME, Resource("consumer_group", group))
    for topic in set(map(_topic_of, ranges)):
        authorizer.authorize(principal, Action.CONSUME, Resource("topic", topic))
