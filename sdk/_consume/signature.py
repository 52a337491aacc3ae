"""Reads from a handler's signature what it takes: the message or a model of its body, and a database connection."""

import dataclasses
import functools
import inspect
import logging
import types
import typing
from collections import abc
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from tallymq._base.callables import function_of, name_of, read_signature
from tallymq._base.decoding import check_target
from tallymq.exceptions import ConfigurationError
from tallymq.types import HalfMessage, Message

log = logging.getLogger("tallymq")

_LISTS = (list, abc.Sequence, abc.Iterable, abc.Collection)
_UNIONS = (typing.Union, types.UnionType)


@dataclasses.dataclass(frozen=True, slots=True)
class Signature:
    """How a handler is called."""

    wants_database: bool = False
    model: object = None
    """The type that bodies are decoded into for the first argument; None passes the message."""
    message_at: int = 0
    """The position of a further argument that takes the message; 0 if there is none."""
    warning: str = ""
    """Why the handler gets the message although it seems to ask for a model."""

    def arguments(self, messages: Sequence[Message], database: Sequence[object], *, batch: bool) -> list[object]:
        """Return the arguments of one call.

        Raises DecodeError if a body does not fit the model. That is no rejection, because during a deployment the next
        attempt may reach a release that can read the body.
        """
        given = list(messages) if batch else messages[0]
        if self.model is None:
            return [given, *database]
        bodies = [message.as_(self.model) for message in messages]
        found = [bodies if batch else bodies[0], *database]
        if self.message_at:
            found.insert(self.message_at, given)
        return found


def signature_of(handler: Callable[..., object], *, batch: bool, decode: bool | None = None) -> Signature:
    """Return how to call a handler; `decode` is as in `Tally.consumer`. Raises ConfigurationError."""
    if not isinstance(decode, bool | None):
        raise ConfigurationError(f"decode is True, False or None, not {decode!r}.")
    parameters = list(read_signature(handler).parameters.values())
    needed = [each for each in parameters if each.default is each.empty and each.kind is not each.VAR_POSITIONAL]
    function, is_decorated = _annotated_function(handler)
    annotations = _annotations(function, needed)
    first = annotations[0] if annotations else None
    # A decorator shows the annotations of the function inside it, but may expect a Message and decode it itself.
    model = _model_of(handler, first, batch=batch) if (not is_decorated if decode is None else decode) else None
    if decode and model is None:
        raise ConfigurationError(
            f"With decode=True, the handler {name_of(handler)!r} must annotate its first parameter with a model.",
            hint="Define or import the dataclass or pydantic model before the handler, outside TYPE_CHECKING.",
        )
    message_at = 0
    if model is not None:
        message_at = next((at for at, each in enumerate(annotations) if Message in (each, _item_of(each))), 0)
    others = len(needed) - bool(message_at)
    if not 1 <= others <= 2 or any(each.kind is each.KEYWORD_ONLY for each in needed):
        raise ConfigurationError(
            f"The handler {name_of(handler)!r} must take (message) or (message, db).",
            hint="With a model in place of `message`, it may also take `message: Message`. A handler with a decorator "
            "needs decode=True for that.",
        )
    return Signature(others == 2, model, message_at, _warning(first) if decode is None and model is None else "")


def warn_if_not_decoded(handler: Callable[..., object], signature: Signature) -> None:
    """Warn if a handler seems to ask for a model, but gets the message."""
    if signature.warning:
        log.warning("The handler %s gets a Message, because %s", name_of(handler), signature.warning)


def _warning(annotation: object) -> str:
    if _is_model(annotation) or _is_model(_item_of(annotation)):
        return "it has a decorator. Pass decode=True for a model, or decode=False if the decorator decodes it"
    text = _unresolved(annotation)
    if text and "Message" not in text and "Any" not in text:
        return (
            f"its annotation {text} cannot be evaluated. To get a model, define or import it before the handler, "
            "outside TYPE_CHECKING"
        )
    return ""


def _unresolved(annotation: object) -> str:
    """Return the text of the first part of an annotation that could not be evaluated, or "" if there is none."""
    if isinstance(annotation, typing.ForwardRef):
        return annotation.__forward_arg__
    if isinstance(annotation, str):
        return annotation
    origin, parts = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is typing.Annotated:
        return _unresolved(parts[0])
    return "" if origin is typing.Literal else next(filter(None, map(_unresolved, parts)), "")


def _model_of(handler: Callable[..., object], annotation: object, *, batch: bool) -> object:
    """Return the type of one body if the annotation asks for decoded bodies, otherwise None."""
    item = _item_of(annotation)
    if not (_is_model(annotation) or _is_model(item)):
        return None
    if batch and item is None:
        raise ConfigurationError(
            f"With batch=, the handler {name_of(handler)!r} takes a list.", hint="Annotate it as list[Model]."
        )
    model = item if batch else annotation
    try:
        check_target(model)
    except (TypeError, NameError) as error:
        raise ConfigurationError(
            f"Bodies cannot be decoded into {model} for the handler {name_of(handler)!r}: {error}.",
            hint="Define the types of its fields before the handler, or take a Message and decode it yourself.",
        ) from error
    return model


def _item_of(annotation: object) -> object:
    """Return X for list[X] and the like, otherwise None."""
    arguments = typing.get_args(annotation)
    return arguments[0] if typing.get_origin(annotation) in _LISTS and arguments else None


def _is_model(annotation: object) -> bool:
    """Return whether this is a dataclass or pydantic model other than a message, or a union of them."""
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is typing.Annotated:
        return _is_model(arguments[0])
    if origin in _UNIONS:
        return all(_is_model(each) for each in arguments if each is not types.NoneType)
    kind = origin or annotation
    if not isinstance(kind, type) or issubclass(kind, Message | HalfMessage) or kind in Message.__mro__:
        return False
    return dataclasses.is_dataclass(kind) or hasattr(kind, "__pydantic_validator__")


def _annotations(function: Callable[..., object], parameters: Sequence[inspect.Parameter]) -> list[object]:
    """Evaluate each annotation by itself. One that cannot be evaluated stays as it was written."""
    module_names = getattr(function, "__globals__", {})
    # Message is often imported only for type checkers.
    local_names = ({} if "Message" in module_names else {"Message": Message}) | _enclosing_names(function)
    found = [each.annotation for each in parameters]
    for at, annotation in enumerate(found):
        holder = types.SimpleNamespace(__annotations__={"value": annotation})
        with suppress(Exception):
            found[at] = typing.get_type_hints(holder, module_names, local_names, include_extras=True)["value"]
    return found


def _annotated_function(handler: Callable[..., object]) -> tuple[Callable[..., object], bool]:
    """Return the function that has the annotations, and whether a `functools.wraps` decorator is in front of it."""
    function = handler
    while isinstance(function, functools.partial) and not hasattr(function, "__wrapped__"):
        function = function.func
    for candidate in (function, function_of(function)):
        if hasattr(candidate, "__wrapped__"):
            return _annotated_function(inspect.unwrap(candidate))[0], True
    return function_of(function), False


def _enclosing_names(function: Callable[..., object]) -> dict[str, Any]:
    """Return the local names of the running function that defines `function`, such as a factory or a test."""
    code, frame = getattr(function, "__code__", None), inspect.currentframe()
    while code is not None and frame is not None:
        if any(each is code for each in frame.f_code.co_consts):
            return dict(frame.f_locals)
        frame = frame.f_back
    return {}
