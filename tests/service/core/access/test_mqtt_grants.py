"""The patterns of grants on MQTT topics, and what such a grant allows in the core."""

import pytest

from tallymq.service.core.access.authorizer import Action, Authorizer, Principal, Resource
from tallymq.service.core.access.mqtt_grants import Filters, check_pattern
from tallymq.service.core.access.policy import Policy
from tallymq.service.core.errors import Refused
from tallymq.txn.model.access import AccessKey, AuthMode, Grant, UserState


@pytest.mark.parametrize(
    ("pattern", "client_id", "covered", "not_covered"),
    [
        ("d/${client_id}/#", "7", "d/7 d/7/a/b d/7/+ d/7/#", "d d/# d/+/a d/8/a d/77 +/7/a #"),
        ("d/+/state", "7", "d/a/state d/+/state d//state", "d/# d/a d/a/+ d/a/state/# d/a/state/b"),
        ("d/${username}/unit-${client_id}", "7", "d/ann/unit-7", "d/acme/ann/unit-7 d/ann/unit-8"),
        ("d/${client_id}/#", "#", "", "d/# d/#/# d/7"),
        ("d/${client_id}/#", "+", "", "d/+/# d/7/a"),
        ("d/${client_id}/#", "7/a", "", "d/7/a"),
        ("d/${client_id}/#", "", "", "d//a"),
        ("d/${client_id}", "${username}", "d/${username}", "d/ann"),
    ],
)
def test_a_grant_covers_only_the_names_and_filters_within_its_pattern(pattern, client_id, covered, not_covered):
    filters, wanted = Filters([Grant("consume", "mqtt_topic", pattern)], "jwt:acme/ann", client_id), covered.split()
    assert [each for each in wanted + not_covered.split() if filters.cover("consume", each)] == wanted
    assert not any(filters.cover("publish", each) for each in wanted)


@pytest.mark.parametrize(
    "pattern", ["", "#", "+/a", "/a", "d*", "$SYS/a", "${username}/a", "d/#/a", "d/a+", "d/${id}", "d/\0"]
)
def test_an_invalid_pattern_is_rejected(pattern):
    with pytest.raises(Refused, match="MQTT topic is not valid"):
        check_pattern(pattern)


def test_the_grant_opens_topics_only_to_the_mqtt_front():
    authorizer, own = Authorizer(), Resource("topic", "acme/d")
    user = UserState((AccessKey("key", b""),), (Grant("publish", "mqtt_topic", "d/#"),))
    authorizer.policy, ann = Policy(AuthMode.ENFORCING, {"acme/ann": user}), Principal("acme/ann", credential="key")
    assert authorizer.allows(ann.over_mqtt(), Action.PUBLISH, own)
    for principal, action, resource in (
        (ann, Action.PUBLISH, own),
        (ann._replace(credential="deleted").over_mqtt(), Action.PUBLISH, own),
        (ann.over_mqtt(), Action.CONSUME, own),
        (ann.over_mqtt(), Action.ADMINISTER, own),
        (ann.over_mqtt(), Action.PUBLISH, Resource("topic", "bolt/d")),
        (ann.over_mqtt(), Action.DESCRIBE, Resource("consumer_group", "acme/d")),
    ):
        assert not authorizer.allows(principal, action, resource)
