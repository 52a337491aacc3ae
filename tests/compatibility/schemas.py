"""Turns JSON Schemas into facts. A field is named by its path, so renaming a class changes nothing."""

import re
from collections import defaultdict
from collections.abc import Iterator


def schema_facts(key: str, schema: dict, root: dict, *, is_input: bool) -> dict:
    """Describe a schema whose references point into `root`. An input may accept more types; an output may not."""
    variants = defaultdict(list)
    for path, node in _walk("$", schema, root, ()):
        variants[f"{key} {path}"].append(node)
    found = {}
    for name, nodes in variants.items():
        types = {kind for node in nodes for kind in _types(node)}
        found[name] = {"at_least": sorted(types)} if is_input else {"types": sorted(types - {"null"})}
        if values := [str(value) for node in nodes for value in node.get("enum", ())]:
            found[f"{name} values"] = {"at_least": sorted(values)}
        if is_input and len(nodes) == 1:
            found |= _constraints(name, nodes[0])
    return found


def _constraints(name: str, node: dict) -> dict:
    found = {}
    if "properties" in node:
        found[f"{name} requires"] = {"at_most": node.get("required", [])}
    if "prefixItems" in node:
        found[f"{name} length"] = {"range": [node.get("minItems", 0), None]}
        # An earlier version rejects a longer tuple.
        found[f"{name} longest"] = node.get("maxItems")
    if "minimum" in node or "maximum" in node:
        found[f"{name} range"] = {"range": [node.get("minimum"), node.get("maximum")]}
    if node.get("default"):
        found[f"{name} default"] = str(node["default"])
    return found


def _types(node: dict) -> list[str]:
    if "type" not in node:
        return ["string" if isinstance(value, str) else "integer" for value in node.get("enum", ())]
    return node["type"] if isinstance(node["type"], list) else [node["type"]]


def _walk(path: str, node: dict | bool, root: dict, entered: tuple[str, ...]) -> Iterator[tuple[str, dict]]:
    if isinstance(node, bool) or node.get("$ref") in entered:
        return
    if reference := node.get("$ref"):
        target = root
        for step in reference.split("/")[1:]:
            target = target[step]
        yield from _walk(path, target, root, (*entered, reference))
        return
    children = [(path, each) for each in (*node.get("anyOf", ()), *node.get("oneOf", ()))]
    if not children:
        yield path, node
    children += [(f"{path}.{name}", each) for name, each in node.get("properties", {}).items()]
    children += [(f"{path}[{position}]", each) for position, each in enumerate(node.get("prefixItems", ()))]
    children += [(f"{path}[]", node.get("items", False)), (f"{path}.*", node.get("additionalProperties", False))]
    for place, child in children:
        yield from _walk(place, child, root, entered)


def openapi_facts(document: dict) -> dict:
    """Describe every call of an OpenAPI document, with its parameters, bodies and replies."""
    problem = document["components"]["responses"]["Problem"]
    found = _content("http error", problem, document, is_input=False)
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            key = f"http {method.upper()} {re.sub(r'{[^}]*}', '*', path)}"
            # Generated clients name their methods after it.
            found[key] = operation["operationId"]
            for place in ("query", "header"):
                given = [each for each in operation["parameters"] if each["in"] == place]
                properties = {each["name"]: each["schema"] for each in given}
                schema = {
                    "properties": properties,
                    "required": [each["name"] for each in given if each.get("required")],
                }
                found |= schema_facts(f"{key} {place}", schema, document, is_input=True)
            found |= _content(f"{key} body", operation.get("requestBody", {}), document, is_input=True)
            for status, reply in operation["responses"].items():
                found[f"{key} {status} headers"] = {"at_least": sorted(reply.get("headers", ()))}
                found |= _content(f"{key} {status}", reply, document, is_input=False)
    return found


def _content(key: str, part: dict, document: dict, *, is_input: bool) -> dict:
    found = {}
    for media_type, content in part.get("content", {}).items():
        found |= schema_facts(f"{key} {media_type}", content.get("schema", {}), document, is_input=is_input)
    return found
