"""What a handler gets and returns."""

from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.access.policy import tenant_of
from tallymq.service.features.remoting.front.client import Client
from tallymq.service.features.remoting.front.codes import Rejected, Reply
from tallymq.service.features.remoting.front.frames import GO
from tallymq.service.features.remoting.front.incoming import number_of
from tallymq.service.features.remoting.front.names import group_name, topic_name

JSON_BYTES_MAX = 512 << 10


class Answer(NamedTuple):
    """A reply."""

    fields: Mapping[str, str] = {}
    body: bytes = b""
    code: Reply = Reply.OK
    remark: str = ""


class Call(NamedTuple):
    """An identified request. The methods raise Rejected."""

    principal: Principal
    client: Client
    code: int
    fields: Mapping[str, str]
    body: bytes
    language: str = ""

    def number(self, name: str, default: int | None = None) -> int:
        """Return a field as a number. Only with a default may it be missing or negative."""
        if default is not None and not self.fields.get(name):
            return default
        number = number_of(self.fields.get(name, ""), name)
        if number < 0 and default is None:
            raise Rejected(Reply.ILLEGAL_MESSAGE, f"{name} is negative.")
        return number

    def is_set(self, name: str) -> bool:
        """Return a boolean field. The C++ client writes it as a number."""
        return self.fields.get(name) in ("true", "1")

    def topic(self, given: str) -> str:
        """Return the name of a topic that this request names."""
        return topic_name(given, self.fields.get("ns", ""))

    def group(self, given: str) -> str:
        """Return the name of a group that this request names."""
        return group_name(given, self.fields.get("ns", ""))

    def producer_group(self, given: str) -> str:
        """Like `group`. Go's client gives a producer group no namespace, so it gets that of the caller's tenant."""
        if self.language == GO:
            return group_name(given, tenant_of(self.principal.name))
        return self.group(given)

    def json[Body](self, kind: type[Body]) -> Body:
        """Return the body."""
        if len(self.body) > JSON_BYTES_MAX:
            raise Rejected(Reply.ERROR, f"The request has more than {JSON_BYTES_MAX} bytes.")
        try:
            return msgspec.json.decode(self.body, type=kind)
        except (ValueError, RecursionError) as error:
            raise Rejected(Reply.ERROR, f"The request's body is malformed: {error}") from None
