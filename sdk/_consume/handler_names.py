"""Names a consumer's handler for the cluster, which reports different handlers that share a group.

A name must be the same in every process of one program, however and wherever that was started. So it contains no path,
and none of the values that a handler was configured with, which may also be secret.
"""

import functools
import inspect
import os
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from tokenize import TokenError
from types import CodeType, FrameType, FunctionType, MethodType
from typing import Any

import xxhash

from tallymq._base.callables import function_of
from tallymq.proto.messaging_pb2 import Handler

NAME_BYTES_MAX = 255
DEPTH_MAX = 4
"""How many levels of decorators and partials a name describes."""
TABLE_ENTRIES_MAX = 1_024
"""A larger collection is taken for data, and is not searched for functions."""
CACHED_MAX = 1_024

Identify = Callable[[], Handler]
"""A function that returns the handler identity which a consumer reports to the cluster now. It must not block."""


def fixed_identity(name: str, code_digest: str = "") -> Identify:
    """Return a fixed identity. A name that is too long is shortened, and still differs from other names."""
    encoded = name.encode(errors="replace")
    if len(encoded) > NAME_BYTES_MAX:
        encoded = b"%s... %s" % (encoded[: NAME_BYTES_MAX - 12], digest_of(name).encode())
    handler = Handler(name=encoded.decode(errors="ignore"), code_digest=code_digest)
    return lambda: handler


def digest_of(text: str) -> str:
    """Return eight hex digits that stand for a text."""
    return xxhash.xxh32_hexdigest(text.encode(errors="replace"))


def identity_of(handler: Callable[..., object]) -> Identify:
    """Return the identity of a handler, such as `shop.billing.bill`."""
    function = function_of(_undecorated(handler))
    code = getattr(_undecorated(getattr(function, "__func__", function)), "__code__", None)
    return fixed_identity(_name_of(handler), _code_digest(code, code.co_filename) if isinstance(code, CodeType) else "")


def identity_of_loop(caller: FrameType) -> Identify | None:
    """Return the identity of the function that calls receive(). Our own loops, such as Celery's, have none."""
    if str(caller.f_globals.get("__name__")).startswith("tallymq."):
        return None
    code = caller.f_code
    return fixed_identity(_qualified(caller.f_globals, code.co_qualname), _code_digest(code, code.co_filename))


def _name_of(target: Any, depth: int = 0) -> str:  # noqa: ANN401 - any kind of callable
    """Name a callable, followed by the code that it was given: `retry.wrapper(billing.bill)`."""
    given: list[object] = []
    while isinstance(target := _undecorated(target), functools.partial):
        given += [*target.args, *(target.keywords[each] for each in sorted(target.keywords))]
        target = target.func
    if inspect.ismethod(target):
        # Subclasses that inherit one method may do different work.
        name = f"{_class_name(target.__self__, depth)}.{getattr(target, '__name__', 'method')}"
        given += _callbacks_of(target.__self__, depth)
    elif inspect.isbuiltin(target):
        name = target.__qualname__
    elif inspect.isfunction(target):
        name = _qualified(target.__globals__, target.__qualname__, depth)
        if target.__name__ == "<lambda>":
            name += _code_digest(target.__code__, target.__code__.co_filename)
        given += _closure_of(target)
    else:
        name = _class_name(target, depth)
        given += _callbacks_of(target, depth)
    functions = [each for each in given if each is not target and _is_code(each)] if depth < DEPTH_MAX else []
    names = [_name_of(each, depth + 1) for each in functions]
    if not depth:
        # The order in which a table was filled may differ between processes.
        names += sorted({_name_of(each, 1) for table in given for each in _code_in(table)})
    return f"{name}({', '.join(names)})" if names else name


def _undecorated(target: Any) -> Any:  # noqa: ANN401 - any kind of callable
    """Look through decorators that use functools.wraps. A bound method is kept, because it knows its class."""
    try:
        return inspect.unwrap(target, stop=inspect.ismethod)
    except ValueError:
        # A proxy may claim to have every attribute.
        return target


def _is_code(value: object) -> bool:
    """Return whether a value is a function or a class. Other values may differ between a program's processes."""
    # Not isinstance(), which would evaluate lazy proxies such as Django's settings.
    return issubclass(type(value), (FunctionType, MethodType, functools.partial, type))


def _code_in(table: Any) -> list[object]:  # noqa: ANN401 - any value that a handler was given
    """Return the functions and classes in a dispatch table or a list of steps, such as `{"placed": bill}`."""
    if type(table) not in (dict, list, tuple) or len(table) > TABLE_ENTRIES_MAX:
        return []
    return [each for each in list(table.values() if type(table) is dict else table) if _is_code(each)]


def _callbacks_of(owner: object, depth: int) -> list[object]:
    """Return the code in an object's attributes, such as `bill` for `Worker(bill)`, except for its own methods.

    Objects deeper in a name often belong to libraries, whose attributes change with their versions.
    """
    attributes: dict[str, object] = {}
    if not depth and not isinstance(owner, type):
        # Not getattr(), which a proxy would forward.
        with suppress(AttributeError):
            attributes = object.__getattribute__(owner, "__dict__")
    found = [value for _name, value in sorted(attributes.items()) if _is_code(value) or _code_in(value)]
    return [each for each in found if getattr(each, "__self__", None) is not owner]


def _closure_of(function: FunctionType) -> Iterator[object]:
    for cell in function.__closure__ or ():
        # The cell of a variable that has no value yet is empty.
        with suppress(ValueError):
            yield cell.cell_contents


def _class_name(owner: object, depth: int) -> str:
    kind = owner if isinstance(owner, type) else type(owner)
    module = sys.modules.get(kind.__module__)
    return _qualified(vars(module) if module else {"__name__": kind.__module__}, kind.__qualname__, depth)


def _qualified(module: Mapping[str, Any], qualified_name: str, depth: int = 0) -> str:
    """Prefix a name with its module, given by its globals.

    When it compares names, the cluster ignores missing packages only at the start of a name. So a nested name (`depth`
    above 0) is given without its packages.
    """
    name = getattr(module.get("__spec__"), "name", None) or str(module.get("__name__"))
    if "." not in name and isinstance(file := module.get("__file__"), str):
        name = _module_at(file)
    return f"{name.rpartition('.')[2] if depth else name}.{qualified_name.replace('<locals>.', '')}"


@functools.lru_cache(CACHED_MAX)
def _module_at(file: str) -> str:
    """Return the name under which a script would be imported, in place of `__main__`."""
    path = Path(file).resolve()
    parts = [] if path.stem == "__init__" else [path.stem]
    for folder in path.parents:
        if not folder.name.isidentifier() or not os.path.isfile(folder / "__init__.py"):
            break
        parts.insert(0, folder.name)
    return ".".join(parts) or path.parent.name


@functools.lru_cache(CACHED_MAX)
def _code_digest(code: CodeType, _file: str) -> str:
    """Return the digest of the source text, since bytecode differs between versions of Python; "" if there is none.

    The file belongs to the cache's key, because code objects of different files can be equal.
    """
    try:
        return digest_of("".join(inspect.getsource(code).split()))
    except OSError, SyntaxError, TokenError:
        return ""
