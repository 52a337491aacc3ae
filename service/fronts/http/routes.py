"""`Route`, one row of the tables that both serve the API and describe it, and the binding of a request to it."""

import re
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from typing import Annotated, Any, NamedTuple
from urllib.parse import parse_qsl, unquote

import msgspec
from aiohttp import web
from msgspec import Meta, Struct

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.operations.retries import for_call
from tallymq.service.fronts.http.json_text import is_json_type, media_type, parse_json, with_valid_text
from tallymq.service.fronts.http.problems import malformed

BODY_BYTES_MAX = 1 << 20
MESSAGES_BODY_BYTES_MAX = 6 << 20
"""For calls that carry messages: the most that the core stores at once fits in base64."""
PARAMETERS_MAX = 256
IDEMPOTENCY_KEY = "Idempotency-Key"
FORM_TYPE = "application/x-www-form-urlencoded"
"""What `curl -d` declares, whatever it sends."""

UInt32 = Annotated[int, Meta(ge=0, le=2**32 - 1)]
UInt63 = Annotated[int, Meta(ge=0, le=2**63 - 1)]

_UNDECLARED_TYPES = ("", FORM_TYPE, "text/plain", "application/octet-stream")


class Arguments(Struct, forbid_unknown_fields=True):
    """Base of parameters and JSON bodies. A misspelt name is an error, not a default."""


class Call(NamedTuple):
    """A request that is bound to its route."""

    request: web.Request
    core: Core
    principal: Principal
    parameters: Any
    body: Any


@dataclass(frozen=True)
class Route:
    """One operation."""

    method: str
    path: str
    name: str
    """The operation id in OpenAPI, and the `rpc` label of the metric."""
    summary: str
    handle: Callable[[Call], Awaitable[object]]
    """Returns the reply to encode as JSON, None for no content, or a complete response."""
    parameters: type[Struct] = Arguments
    """The fields that `path` names, and those of the query."""
    body: type[Struct] | type[bytes] | None = None
    reply: type[Struct] | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    """Request headers that stand for a parameter, each with that parameter's name."""
    body_bytes_max: int = BODY_BYTES_MAX
    repairs_text: bool = False
    """Whether invalid Unicode in the JSON body is replaced instead of refused. For text that describes a failure."""
    message_types: tuple[str, ...] = ()
    """The media types of replies that are messages themselves, for which 204 means that none arrived."""
    call: str = ""
    """The gRPC call that it stands for, as `core.operations.retries` names it. Empty if a repeat is always harmless."""

    @property
    def path_names(self) -> list[str]:
        """The parameters that are part of the path."""
        return re.findall(r"{(\w+)}", self.path)

    def bind_parameters(self, request: web.Request) -> Struct:
        """Return the parameters from the path, the query and the headers. Raises Refused."""
        kinds = _parameter_kinds(self.parameters)
        values: dict[str, Any] = {}
        for name, text in self._given(request):
            if name not in kinds:
                known = ", ".join(each for each in kinds if each not in self.path_names) or "none"
                place = "; the other arguments go in the JSON body" if self.body not in (None, bytes) else ""
                raise malformed(f"unknown parameter {name!r}; this call has: {known}{place}")
            if isinstance(kinds[name], msgspec.inspect.ListType):
                values.setdefault(name, []).append(text)
            elif values.setdefault(name, text) != text:
                raise malformed(f"{name} is given twice, with different values")
        flags = {name: True for name, text in values.items() if text == "" and kinds[name] == _FLAG}
        try:
            return msgspec.convert(values | flags, self.parameters, strict=False)
        except msgspec.ValidationError as error:
            raise malformed(f"in the parameters: {error}") from None

    def bind_body(self, request: web.Request, raw: bytes) -> object:
        """Return the body as the type that the route declares. Raises Refused."""
        if self.body is bytes:
            return raw
        if self.body is None:
            if raw.strip() not in (b"", b"{}"):
                raise malformed("this call takes no body; its arguments go in the query")
            return None
        content_type = request.headers.get("Content-Type", "")
        if not is_json_type(content_type) and media_type(content_type) not in _UNDECLARED_TYPES:
            raise Refused(Error.UNSUPPORTED_MEDIA_TYPE, "this call takes application/json")
        return parse_json((with_valid_text(raw) if self.repairs_text else raw) or b"{}", self.body)

    def reported(self, error: Refused, *bound: object) -> Refused:
        """Return the error to report for a request with these bound parameters and body."""
        if error.row.definite:
            return error
        structs = [msgspec.structs.asdict(each) for each in bound if isinstance(each, Struct)]
        fields = {name: value for each in structs for name, value in each.items() if value not in (msgspec.UNSET, "")}
        with suppress(KeyError, ValueError):
            fields["after"] = bytes.fromhex(fields.pop("after"))
        return for_call(error, self.call, fields)

    def _given(self, request: web.Request) -> Iterator[tuple[str, str]]:
        for name, text in request.match_info.items():
            yield name, checked_text(text, name)
        try:
            query = checked_text(request.rel_url.raw_query_string, "the query")
            yield from parse_qsl(query, keep_blank_values=True, errors="strict", max_num_fields=PARAMETERS_MAX)
        except ValueError:
            raise malformed(f"the query is not UTF-8, or has more than {PARAMETERS_MAX} parameters") from None
        for header, name in self.headers.items():
            for text in request.headers.getall(header, ()):
                yield name, _idempotency_key(text) if header == IDEMPOTENCY_KEY else header_text(text, header)


_FLAG = msgspec.inspect.BoolType()


@cache
def _parameter_kinds(parameters: type[Struct]) -> dict[str, msgspec.inspect.Type]:
    info = msgspec.inspect.type_info(parameters)
    assert isinstance(info, msgspec.inspect.StructType)
    return {
        each.name: each.type.type if isinstance(each.type, msgspec.inspect.Metadata) else each.type
        for each in info.fields
    }


def _idempotency_key(text: str) -> str:
    """Return the key without the quotes that the header's specification has and most clients omit."""
    quoted = re.fullmatch(r'"(.*)"', text)
    return checked_text(quoted[1] if quoted else text, IDEMPOTENCY_KEY)


def checked_text(text: str, what: str) -> str:
    """Return text from a request's head, where aiohttp keeps invalid bytes as surrogates. Raises Refused."""
    try:
        text.encode()
    except UnicodeEncodeError:
        raise malformed(f"{what} is not UTF-8") from None
    return text


def header_text(text: str, what: str) -> str:
    """Return a header's value with percent-encoding undone. Raises Refused."""
    return checked_text(unquote(text, errors="surrogateescape"), what)
