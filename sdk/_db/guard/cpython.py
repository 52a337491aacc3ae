"""Replaces a method of a class, also where CPython has no API for that.

Two things cannot be assigned from Python: the attributes of a class that is written in C, and the function behind a
method that is bound already, such as `self.commit = connection.commit`. This is the only module that changes them.
"""

import ctypes
import gc
import inspect
import logging
import sys
from collections.abc import Mapping
from ctypes import c_char, c_char_p, c_int, c_void_p
from types import MethodType
from typing import Any

from tallymq._base.call_sites import call_site
from tallymq._db.guard import stored_methods
from tallymq._db.guard.intercept import is_immutable
from tallymq.exceptions import ConfigurationError

_WITHOUT_GIL = (
    "%s:%d: without the GIL, the client cannot guard %s where the program has stored it before this first transaction. "
    "Inside blocks and handlers, call such methods through their object"
)
_METH_VARARGS_AND_KEYWORDS = 3
_HEADER = ("header", c_char * object.__basicsize__)


class _PyMethodObject(ctypes.Structure):
    _fields_ = (_HEADER, *((name, c_void_p) for name in ("im_func", "im_self", "im_weakreflist", "vectorcall")))


class _PyCFunctionObject(ctypes.Structure):
    _fields_ = (_HEADER, *((name, c_void_p) for name in ("m_ml", "m_self", "m_module", "m_weakreflist", "vectorcall")))


class _PyMethodDef(ctypes.Structure):
    _fields_ = (("ml_name", c_char_p), ("ml_meth", c_void_p), ("ml_flags", c_int), ("ml_doc", c_char_p))


def replace(replacements: Mapping[tuple[type, str], Any]) -> None:
    """Replace attributes, by class and name, for the whole process. Methods that are bound already follow."""
    originals = {key: inspect.getattr_static(*key) for key in replacements}
    for (kind, name), value in replacements.items():
        _assign(kind, name, value)
    for method in stored_methods.candidates(originals):
        for (kind, name), original in originals.items():
            if _is_bound_form(method, kind, original):
                _rebind(method, replacements[kind, name])


def _is_bound_form(method: Any, kind: type, original: Any) -> bool:
    can_bind = kind in type(method.__self__).__mro__ and callable(original) and hasattr(original, "__get__")
    return can_bind and method == original.__get__(method.__self__, kind)


def _assign(kind: type, name: str, value: object) -> None:
    if not is_immutable(kind):
        setattr(kind, name, value)
        return
    # Change the dictionary behind the class's read-only view. The C API requires PyType_Modified afterwards.
    (attributes,) = gc.get_referents(vars(kind))
    attributes[name] = value
    _call("PyType_Modified", kind)


def _rebind(method: Any, function: Any) -> None:
    if not getattr(sys, "_is_gil_enabled", lambda: True)():
        # Another thread could call the method while its fields change, and crash the interpreter.
        call_site().log_once(logging.WARNING, _WITHOUT_GIL, method.__qualname__)
        return
    if type(method) is MethodType:
        _exchange(method, _PyMethodObject, "im_func", method.__func__, function)
        return
    # A built-in method calls `ml_meth(m_self, args, kwargs)`, which is also the signature of PyObject_Call.
    call = ctypes.cast(ctypes.pythonapi.PyObject_Call, c_void_p)
    definition = _PyMethodDef(method.__name__.encode(), call, _METH_VARARGS_AND_KEYWORDS)
    # CPython expects a definition to be static.
    _call("Py_IncRef", definition)
    bound = MethodType(function, method.__self__)
    _exchange(
        method, _PyCFunctionObject, "m_self", method.__self__, bound, m_ml=ctypes.addressof(definition), vectorcall=0
    )


def _exchange(method: Any, layout: Any, field: str, old: object, new: object, **others: int) -> None:
    """Make a field of a method's C structure refer to another object. Raises ConfigurationError."""
    structure = layout.from_address(id(method))
    if ctypes.sizeof(layout) != type(method).__basicsize__ or getattr(structure, field) != id(old):
        raise ConfigurationError(
            f"On this version of Python, the client cannot guard the stored method {method.__qualname__}.",
            hint="Call the method through its object, or upgrade TallyMQ.",
        )
    _call("Py_IncRef", new)
    # One call sets all the fields under the interpreter's lock, so no other thread sees only some of them.
    structure.__init__(**{field: id(new)}, **others)
    _call("Py_DecRef", old)


def _call(name: str, argument: object) -> None:
    ctypes.PYFUNCTYPE(None, c_void_p)((name, ctypes.pythonapi))(id(argument))
