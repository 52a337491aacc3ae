"""Decides whether one public surface still offers everything that an earlier one did.

A surface maps the name of each public thing to a fact about it. New names are always allowed. A fact is one of:

    a plain value             must stay equal
    {"at_least": [...]}       may gain members (base classes, choices)
    {"at_most": [...]}        may lose members (required options)
    {"types": [...]}          the JSON types seen besides null; may not gain any, unless only null was seen
    {"range": [low, high]}    may widen; null is unbounded
    {"calls": [...]}          every call that one of these signatures accepted must keep its meaning
"""

import inspect
import math
from collections.abc import Iterator

Parameter = inspect.Parameter
REQUIRED = "required"
POSITIONAL = ("positional_only", "positional_or_keyword")
KEYWORD = ("positional_or_keyword", "keyword_only")
VARIADIC = ("var_positional", "var_keyword")


def breaks(released: dict, current: dict) -> list[str]:
    """Return one sentence for each thing in `released` that `current` lacks or has changed."""
    found = []
    for name, fact in released.items():
        if name not in current:
            found.append(f"{name} is gone")
        elif not _is_kept(fact, current[name]):
            found.append(f"{name} was {fact} and is {current[name]}")
    return found


def _is_kept(old, new) -> bool:
    if not isinstance(old, dict):
        return old == new
    ((rule, before),) = old.items()
    if not isinstance(new, dict) or rule not in new:
        return False
    return _RULES[rule](before, new[rule])


def _bounds(limits: list) -> tuple[float, float]:
    low, high = limits
    return -math.inf if low is None else low, math.inf if high is None else high


_RULES = {
    "at_least": lambda old, new: set(old) <= set(new),
    "at_most": lambda old, new: set(new) <= set(old),
    "types": lambda old, new: not old or set(new) <= set(old),
    "range": lambda old, new: _bounds(new)[0] <= _bounds(old)[0] and _bounds(old)[1] <= _bounds(new)[1],
    "calls": lambda old, new: all(any(_accepts(each, signature) for each in new) for signature in old),
}


def _accepts(new: list, old: list) -> bool:
    """Return whether `new` accepts every call that `old` did. A parameter is [name, kind, default]."""
    pairs = list(_counterparts(old, new))
    if any(after is None for _, after in pairs):
        return False
    same_defaults = all(before[2] in (REQUIRED, after[2]) or after[1] in VARIADIC for before, after in pairs)
    filled = [after for _, after in pairs]
    return same_defaults and all(each in filled or each[2] != REQUIRED for each in new)


def _counterparts(old: list, new: list) -> Iterator[tuple[list, list | None]]:
    """Pair each old parameter with the new one that receives its argument, or with None."""
    by_position = dict(enumerate(each for each in new if each[1] in POSITIONAL))
    by_name = {each[0]: each for each in new if each[1] in KEYWORD}
    variadic = {each[1]: each for each in new if each[1] in VARIADIC}
    for position, parameter in enumerate(old):
        name, kind, _ = parameter
        if kind in VARIADIC:
            yield parameter, variadic.get(kind)
        elif kind == "positional_only":
            yield parameter, by_position.get(position, variadic.get("var_positional"))
        elif kind == "keyword_only":
            yield parameter, by_name.get(name, variadic.get("var_keyword"))
        else:
            yield parameter, by_name.get(name) if by_name.get(name) is by_position.get(position) else None


def recorded_part(found, recorded):
    """Return `found` without the keys that `recorded` lacks, such as fields added since."""
    if isinstance(found, dict) and isinstance(recorded, dict):
        return {name: recorded_part(found[name], value) for name, value in recorded.items() if name in found}
    if isinstance(found, list) and isinstance(recorded, list) and len(found) == len(recorded):
        return list(map(recorded_part, found, recorded, strict=False))
    return found


def bases(kind: type) -> list[str]:
    return [base.__name__ for base in kind.__mro__[1:-1]]


def signature(function, *, bound: bool = False) -> list[list[str]]:
    """Describe a callable's parameters for a "calls" fact. `bound` drops `self`."""
    parameters = list(inspect.signature(function).parameters.values())[bound:]
    return [[each.name, each.kind.name.lower(), _default(each)] for each in parameters]


def _default(parameter: Parameter) -> str:
    if parameter.kind.name.lower() in VARIADIC:
        return "optional"
    if parameter.default is Parameter.empty:
        return REQUIRED
    value = parameter.default
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    # The text of any other object may hold an address or the name of an internal class.
    return repr(value) if isinstance(value, str | bytes | int | float | None) else "optional"
