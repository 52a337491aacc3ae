"""An immutable copy of the access state of the metadata shard, and what its grants mean."""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Literal, NamedTuple

from tallymq.proto.broker_logic.reserved_groups import REMOTING_SUFFIX, topic_of_reserved
from tallymq.proto.broker_logic.validation import NAME_BYTES_MAX
from tallymq.txn.metadata import access, deletions
from tallymq.txn.metadata.tenant import tenant_subject
from tallymq.txn.model.access import AccessKey, AuthMode, Grant, UserState
from tallymq.txn.model.draft import reading
from tallymq.txn.model.types import View

JWT_PREFIX = "jwt:"
ANONYMOUS = "anonymous"
"""What lists show for a caller without a name. Their filters take it too."""
MQTT_TOPIC = "mqtt_topic"
"""The kind of a grant whose pattern is an MQTT topic filter. It covers no resource; see `Policy.allows_over_mqtt`."""
DECISIONS_CACHED_MAX = 50_000
REPORTS_MAX = 10_000


class Action(Enum):
    """What a caller wants to do."""

    DISCOVER = auto()
    """Find the nodes and leaders, or list what the caller may see. It needs an identity, but no grant."""
    DESCRIBE = auto()
    PUBLISH = auto()
    """Publish or prepare messages."""
    DECIDE = auto()
    """Prepare, commit, roll back, or answer checks for a producer group."""
    CONSUME = auto()
    BROWSE = auto()
    """Read stored messages without consuming them."""
    ADMINISTER = auto()
    """Create, change or delete topics, groups and dead letters, or trigger a transaction check."""
    FORCE_DECISION = auto()
    """Decide another producer's transaction."""
    CHANGE_NODES = auto()
    MANAGE_ACCESS = auto()
    """Read or change users, grants or the mode. Unlike the others, it is enforced in audit-only mode."""
    JOIN = auto()
    """Join the cluster as a node. The caller may be anonymous: its credential is the join token."""


Kind = Literal["cluster", "tenant", "user", "topic", "consumer_group", "producer_group"]


class Resource(NamedTuple):
    """What an action applies to. An empty name means all of its kind, and `PREFIX*` all with that prefix."""

    kind: Kind
    name: str = ""


CLUSTER = Resource("cluster")
UNRESOLVED = "?"
"""The name of a resource that a lookup by ID has yet to find. The call is authorized again with the real name."""

PERMISSIONS: dict[Action, tuple[str, ...]] = {
    Action.DESCRIBE: ("describe", "publish", "consume", "decide", "administer"),
    Action.PUBLISH: ("publish", "administer"),
    # Not "administer": an administrator's decision is a forced one, which is audited.
    Action.DECIDE: ("decide",),
    Action.CONSUME: ("consume", "administer"),
    Action.BROWSE: ("consume", "administer"),
    Action.ADMINISTER: ("administer",),
    Action.FORCE_DECISION: ("administer",),
    Action.CHANGE_NODES: ("administer",),
    Action.MANAGE_ACCESS: ("administer",),
}
"""The permissions that allow each action. An error names the first."""


def tenant_of(name: str) -> str:
    """Return the tenant in the name of a principal, topic or group; "" if there is none."""
    return tenant_subject(name)[:-1]


def covers(grant: Grant, resource: Resource) -> bool:
    """Return whether a grant applies to all of a resource, or to anything that an unresolved one may turn out to be."""
    kind, name = resource
    if grant.kind == "cluster":
        return True
    if grant.kind == "tenant":
        owner = name if kind == "tenant" else tenant_of(name)
        return kind != "cluster" and (name == UNRESOLVED or owner == grant.pattern)
    if grant.kind != kind:
        return False
    is_prefix = grant.pattern.endswith("*")
    return name in (UNRESOLVED, grant.pattern) or (is_prefix and name.startswith(grant.pattern[:-1]))


def is_outside_tenant(name: str, resource: Resource) -> bool:
    """Return whether a resource lies outside a principal's tenant, where no grant takes that principal."""
    tenant = tenant_of(name)
    return bool(tenant) and not covers(Grant("", "tenant", tenant), resource)


class Policy:
    """The mode, users and grants at one revision. The default is that of a new cluster."""

    def __init__(
        self,
        mode: AuthMode = AuthMode.OFF,
        users: Mapping[str, UserState] | None = None,
        revision: int = 0,
        deleted_at: Mapping[str, int] | None = None,
    ) -> None:
        self.mode = mode
        self.users = users or {}
        self.revision = revision
        self.deleted_at = deleted_at or {}
        """For each user, the index of the entry that deleted the last user of its name, or 0."""
        self._keys = {key.id: (name, key) for name, user in self.users.items() for key in user.keys}
        self.suspended = frozenset(name for name, user in self.users.items() if user.suspended_ms)
        self._decisions: dict[tuple[str, Action, Resource], bool] = {}
        self._reported: set[tuple[str, Action, Resource]] = set()

    @classmethod
    def read(cls, view: View) -> Policy:
        """Return the policy that a replica of the metadata shard holds."""
        draft = reading(view)
        state, users = access.state(draft), access.users(draft)
        deleted_at = {name: deletions.last(draft, tenant_subject(name), name).index for name in users}
        return cls(AuthMode(state.mode), users, state.revision, deleted_at)

    def find_key(self, key_id: str) -> tuple[str, AccessKey] | None:
        """Return the name of a key's user, and the key."""
        return self._keys.get(key_id)

    def grants(self, name: str) -> tuple[Grant, ...]:
        """Return a principal's grants."""
        user = self.users.get(name)
        return () if user is None else user.grants

    def allows(self, name: str, action: Action, resource: Resource) -> bool:
        """Return whether the principal with this name may do something, whatever the mode."""
        question = (name, action, resource)
        decision = self._decisions.get(question)
        if decision is None:
            decision = self._decide(name, action, resource)
            if len(self._decisions) >= DECISIONS_CACHED_MAX:
                self._decisions.clear()
            # Calls are authorized before they are validated, so a name can be as long as a request.
            if len(resource.name) <= NAME_BYTES_MAX:
                self._decisions[question] = decision
        return decision

    def mqtt_grants(self, name: str) -> list[Grant]:
        """Return a principal's grants on MQTT topics."""
        return [grant for grant in self.grants(name) if grant.kind == MQTT_TOPIC]

    def allows_over_mqtt(self, name: str, action: Action, resource: Resource) -> bool:
        """Return whether a principal may use a topic for the MQTT names that the MQTT front has found in its grants."""
        if resource.kind != "topic" or tenant_of(resource.name) != tenant_of(name):
            return False
        return any(grant.permission in PERMISSIONS[action] for grant in self.mqtt_grants(name))

    def is_first_report(self, name: str, action: Action, resource: Resource) -> bool:
        """Return True once for each question, and for `REPORTS_MAX` questions at most. Overlong names are ignored."""
        count = len(self._reported)
        if count < REPORTS_MAX and len(resource.name) <= NAME_BYTES_MAX:
            self._reported.add((name, action, resource))
        return len(self._reported) > count

    def _decide(self, name: str, action: Action, resource: Resource) -> bool:
        if action is Action.DISCOVER:
            return bool(name)
        if is_outside_tenant(name, resource):
            return False
        if resource.kind == "producer_group":
            resource = Resource(resource.kind, resource.name.removesuffix(REMOTING_SUFFIX))
        topic = topic_of_reserved(resource.name) if resource.kind == "producer_group" else ""
        if topic and action in (Action.DECIDE, Action.DESCRIBE):
            # A topic's reserved group consists of its publishers.
            publishing = [grant for grant in self.grants(name) if grant.permission == "publish"]
            if any(covers(grant, Resource("topic", topic)) for grant in publishing):
                return True
        return any(grant.permission in PERMISSIONS[action] and covers(grant, resource) for grant in self.grants(name))
