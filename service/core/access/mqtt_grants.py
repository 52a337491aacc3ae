"""What the pattern of a grant on MQTT topics means: a topic filter with `${client_id}` and `${username}`."""

import re
from collections.abc import Iterable

from tallymq.service.core.access.policy import JWT_PREFIX
from tallymq.service.core.errors import Error, Refused
from tallymq.txn.metadata.tenant import tenant_subject
from tallymq.txn.model.access import Grant

CLIENT_ID, USER_NAME = "${client_id}", "${username}"
_PLACEHOLDER = re.compile("|".join(map(re.escape, (CLIENT_ID, USER_NAME))))
_ONE_LEVEL = re.compile(r"[^/+#]+")
_FIRST_LEVEL = re.compile(r"[^+#$*]+")


class Filters:
    """The MQTT topics that a principal's grants give to one of its clients."""

    def __init__(self, grants: Iterable[Grant], name: str, client_id: str) -> None:
        expanded = [(grant.permission, expand(grant.pattern, name, client_id)) for grant in grants]
        self._granted = [(permission, pattern.split("/")) for permission, pattern in expanded if pattern]

    def __bool__(self) -> bool:
        return bool(self._granted)

    def cover(self, permission: str, wanted: str) -> bool:
        """Return whether one grant covers a topic name, or every name that a filter matches."""
        levels = wanted.split("/")
        return any(each == permission and _includes(granted, levels) for each, granted in self._granted)


def expand(pattern: str, name: str, client_id: str) -> str:
    """Fill in the placeholders. Return "" if a value is empty, or would add a level or a wildcard."""
    values = {CLIENT_ID: client_id, USER_NAME: name.removeprefix(JWT_PREFIX).removeprefix(tenant_subject(name))}
    if not all(_ONE_LEVEL.fullmatch(values[each]) for each in _PLACEHOLDER.findall(pattern)):
        return ""
    return _PLACEHOLDER.sub(lambda found: values[found[0]], pattern)


def check_pattern(pattern: str) -> None:
    """Raise Refused unless a grant may have this pattern."""
    first, *rest = pattern.split("/")
    if not pattern.isprintable() or not _FIRST_LEVEL.fullmatch(first):
        problem = "its first level names the topic, and so can be neither empty, a wildcard nor a placeholder"
    elif "#" in rest[:-1] or any(len(level) > 1 and ("+" in level or "#" in level) for level in rest):
        problem = "a wildcard must be a whole level, and # the last"
    elif "${" in _PLACEHOLDER.sub("", pattern):
        problem = f"the only placeholders are {CLIENT_ID} and {USER_NAME}"
    else:
        return
    hint = f"Use a filter such as devices/{CLIENT_ID}/#, in single quotes in a shell."
    raise Refused(Error.OUT_OF_RANGE, message=f"The grant's MQTT topic is not valid: {problem}.", hint=hint)


def _includes(granted: list[str], wanted: list[str]) -> bool:
    for at, level in enumerate(granted):
        if level == "#":
            return True
        if at == len(wanted) or wanted[at] == "#" or level not in ("+", wanted[at]):
            return False
    return len(wanted) == len(granted)
