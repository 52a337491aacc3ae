"""Generates the OpenAPI 3.1 document from the route tables."""

from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from tallymq.service.fronts.http.cloud_events import BATCH_TYPE, STRUCTURED_TYPE
from tallymq.service.fronts.http.problems import PROBLEM_TYPE, Problem
from tallymq.service.fronts.http.routes import Route
from tallymq.service.version import VERSION

Json = dict[str, Any]

_SCHEMAS = "#/components/schemas/"
_DESCRIPTION = (
    "Any call may go to any node or gateway. Times are Unix milliseconds, and a number left at 0 selects its default. "
    "A slash in a topic or group name is written as %2F."
)
_EVENT: Json = {
    "description": "A CloudEvent 1.0 in the JSON format.",
    "type": "object",
    "required": ["specversion", "id", "source", "type"],
    "properties": {"specversion": {"const": "1.0"}}
    | {name: {"type": "string", "minLength": 1} for name in ("id", "source", "type")},
}
_EVENTS: Json = {
    STRUCTURED_TYPE: {"schema": {"$ref": _SCHEMAS + "CloudEvent"}},
    BATCH_TYPE: {"schema": {"type": "array", "items": {"$ref": _SCHEMAS + "CloudEvent"}}},
}
_RECEIPT = {"Tallymq-Receipt": {"description": "If the reply is one message.", "schema": {"type": "string"}}}
_SECURITY = {
    "bearer": {"type": "http", "scheme": "bearer", "description": "An access key as KEYID:SECRET, or a JWT."},
    "basic": {"type": "http", "scheme": "basic", "description": "An access key's ID and secret."},
    "certificate": {"type": "mutualTLS", "description": "A client certificate; its common name is the user."},
}
_BYTES = {"schema": {"type": "string", "format": "binary"}}


def openapi_document(routes: Sequence[Route]) -> Json:
    """Return the description of these routes."""
    kinds = [Problem, *(kind for route in routes for kind in (route.body, route.reply) if kind not in (None, bytes))]
    references, schemas = msgspec.json.schema_components(kinds, ref_template=_SCHEMAS + "{name}")
    schema_of = dict(zip(kinds, references, strict=True))
    paths: dict[str, Json] = {}
    for route in routes:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route, schema_of)
    problem = {
        "description": "An RFC 9457 problem document.",
        "headers": {"Retry-After": {"description": "Seconds, if `retryable`.", "schema": {"type": "integer"}}},
        "content": {PROBLEM_TYPE: {"schema": schema_of[Problem]}},
    }
    return {
        "openapi": "3.1.0",
        "info": {"title": "TallyMQ", "version": VERSION, "description": _DESCRIPTION},
        "paths": paths,
        "components": {
            "schemas": schemas | {"CloudEvent": _EVENT},
            "responses": {"Problem": problem},
            "securitySchemes": _SECURITY,
        },
        # The empty requirement is a cluster that does not enforce authorization.
        "security": [{}, *({name: []} for name in _SECURITY)],
    }


def _operation(route: Route, schema_of: dict[Any, Json]) -> Json:
    responses: Json = {}
    content = {"application/json": {"schema": schema_of[route.reply]}} if route.reply else {}
    content |= {kind: _EVENTS.get(kind, {}) for kind in route.message_types}
    if content:
        responses["200"] = {"description": "The result.", "content": content}
    if route.message_types:
        responses["200"]["headers"] = _RECEIPT
        responses["204"] = {"description": "No message arrived."}
    elif not content:
        responses["204"] = {"description": "Done."}
    operation = {
        "operationId": route.name,
        "summary": route.summary,
        "parameters": list(_parameters(route)),
        "responses": responses | {status: {"$ref": "#/components/responses/Problem"} for status in ("4XX", "5XX")},
    }
    if route.body is bytes:
        operation["requestBody"] = {"content": {"application/octet-stream": _BYTES, "*/*": _BYTES} | _EVENTS}
    elif route.body is not None:
        required = any(each.required for each in msgspec.structs.fields(route.body))  # type: ignore[arg-type]
        content = {"application/json": {"schema": schema_of[route.body]}}
        operation["requestBody"] = {"required": required, "content": content}
    return operation


def _parameters(route: Route) -> Iterator[Json]:
    (whole,) = msgspec.json.schema_components([route.parameters])[1].values()
    for name, schema in whole["properties"].items():
        described = {"description": schema.pop("description")} if "description" in schema else {}
        place = "path" if name in route.path_names else "query"
        yield {"name": name, "in": place, "required": name in whole["required"], **described, "schema": schema}
    for header, name in route.headers.items():
        schema = {key: value for key, value in whole["properties"][name].items() if key != "default"}
        yield {"name": header, "in": "header", "description": f"The same as `{name}`.", "schema": schema}
