"""A model of what exists in the metadata shard, from the commands that succeeded."""

from collections.abc import Iterator

from tallymq.txn.metadata.tenant import is_tenant
from tallymq.txn.model import commands as c
from tallymq.txn.model import keys
from tallymq.txn.model.access import UserState
from tallymq.txn.model.mirror import Mirror
from tallymq.txn.model.outcomes import Rejection, Result, TopicCreated
from tallymq.txn.model.state import GroupState, TopicState
from tallymq.txn.model.types import Quotas, View
from tallymq.txn.model.webhook import Webhook
from tallymq.txn.mqtt import layout
from tests.simulator.watch import Violation
from tests.support.reference_counts import pairs

Thing = tuple[str, bytes]
"""A kind and a name."""

_KINDS = {
    "topic": (keys.TOPICS, TopicState, lambda _name, topic: not topic.confirmed),
    "group": (keys.GROUPS, GroupState, lambda _name, group: group.number and not group.leaving),
    "user": (keys.USERS, UserState, lambda _name, user: user.created_ms),
    "tenant": (keys.QUOTAS, Quotas, lambda name, _quotas: is_tenant(name.decode())),
    "webhook": (keys.WEBHOOKS, Webhook, lambda *_: True),
    "mirror": (keys.MIRRORS, Mirror, lambda *_: True),
    "session": (layout.SESSIONS, layout.Session, lambda *_: True),
}


def stored(view: View) -> set[Thing]:
    """Return what exists in a state."""
    return {
        (kind, key.removeprefix(prefix))
        for kind, (prefix, struct, exists) in _KINDS.items()
        for key, value in pairs(view, prefix, struct)
        if exists(key.removeprefix(prefix), value)
    }


def _changes(command: c.Command) -> Iterator[tuple[str, str, bool]]:
    """Yield the kind and name of what a command creates or deletes, and whether it exists afterwards."""
    match command:
        case c.CreateTopic() | c.ConfirmDelete():
            yield "topic", command.name, isinstance(command, c.CreateTopic)
        case c.PutGroup() | c.DeleteGroup():
            yield "group", command.name, isinstance(command, c.PutGroup)
        case c.CreateUser() | c.AddKey() | c.RecoverAdministrator() | c.DeleteUser():
            yield "user", command.name, not isinstance(command, c.DeleteUser)
        case c.SetAuthMode() if command.administrator:
            yield "user", command.administrator, True
        case c.PutQuotas(create=True) | c.DeleteTenant():
            yield "tenant", command.subject, isinstance(command, c.PutQuotas)
        case c.CreateWebhook():
            yield "webhook", command.webhook.id, True
        case c.DeleteWebhook():
            yield "webhook", command.id, False
        case c.PutMirror():
            yield "mirror", command.mirror.name, True
        case c.DeleteMirror():
            yield "mirror", command.name, False


class Catalog:
    """What must exist, and what may have expired."""

    def __init__(self, existing: set[Thing]) -> None:
        self._existing = existing
        self._may_expire = {thing for thing in existing if thing[0] == "session"}
        self._holders: dict[Thing, tuple[int, int]] = {}
        self._topic_ids: set[int] = set()

    def applied(self, command: c.Command, result: Result) -> None:
        """Note a command. Raises Violation."""
        if isinstance(result, Rejection):
            return
        for kind, name, exists in _changes(command):
            (self._existing.add if exists else self._existing.discard)((kind, name.encode()))
        if isinstance(result, TopicCreated) and not result.repeated:
            if result.topic_id in self._topic_ids:
                raise Violation(f"catalog: topic id {result.topic_id} is used again")
            self._topic_ids.add(result.topic_id)
        match command:
            case c.ExpireGroup():
                self._may_expire.add(("group", command.name.encode()))
            case c.OpenMqttSession():
                self._existing.add(session := ("session", command.session))
                self._may_expire.discard(session)
                self._holders[session] = command.server, command.connection
            case c.DeleteMqttSession():
                self._existing.discard(("session", command.session))
            case c.CloseMqttSession():
                holder = command.server, command.connection
                self._may_expire |= {session for session, each in self._holders.items() if each == holder}
            case c.DropMqttServer():
                self._may_expire |= {session for session, each in self._holders.items() if each[0] == command.server}

    def connections_ended(self) -> None:
        """Note that no session has a connection any more."""
        self._may_expire.update(self._holders)

    def compare(self, view: View) -> None:
        """Raise Violation unless the state after an entry has what it should."""
        found = stored(view)
        if wrong := (found - self._existing) | (self._existing - found - self._may_expire):
            raise Violation(f"catalog: {sorted(wrong)} should {'not ' * bool(wrong & found)}exist")
        self._existing = found
        self._may_expire = {thing for thing in self._may_expire & found if thing[0] == "session"}
