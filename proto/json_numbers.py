"""The integers in JSON that can pass 2^53, which JavaScript and jq round. Each is also written as a decimal string.

Offsets, indexes, counts and times stay far below that, and ids are hexadecimal strings.
"""

from collections.abc import Mapping

STRING_FORMS = {name: f"{name}_str" for name in ("fencing_token", "plain_bytes", "retention_bytes", "stored_bytes")}
"""The name of each such field's string form, in the HTTP API and on the command line."""


def with_string_forms(value: object) -> object:
    """Return a JSON value with the string form after each such field, at any depth. That of null is null."""
    if isinstance(value, list | tuple):
        return [with_string_forms(each) for each in value]
    if not isinstance(value, Mapping):
        return value
    extended = {}
    for name, member in value.items():
        extended[name] = with_string_forms(member)
        if name in STRING_FORMS and isinstance(member, int | None):
            extended[STRING_FORMS[name]] = None if member is None else str(member)
    return extended
