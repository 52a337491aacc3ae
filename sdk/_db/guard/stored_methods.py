"""Finds the methods that a program has bound already, such as `self.commit = connection.commit`.

`gc.get_referrers` only reads the heap. `gc.get_objects` writes to the reference count of every object, which makes a
forked worker copy the memory that it shares with its parent.
"""

import codecs
import gc
import itertools
import operator
import sys
from collections.abc import Iterable, Iterator, Mapping
from encodings.aliases import aliases
from types import BuiltinMethodType, MethodDescriptorType, MethodType
from typing import Any

TARGETS_MAX = 200
"""`gc.get_referrers` compares each reference with each target. Beyond this many, all objects are listed instead."""


def candidates(originals: Mapping[tuple[type, str], Any]) -> list[Any]:
    """Return bound methods, among them all those of `originals`, whose keys are a class and a method's name.

    A method in Python refers to its function. A method in C refers only to its object, so the objects are found first.
    """
    if gc.get_freeze_count():
        # `gc.freeze()` hides a connection, but not the methods that were bound later. The list omits what is frozen.
        return _all_methods()
    kinds = {kind for (kind, _name), each in originals.items() if type(each) is MethodDescriptorType}
    targets = [each for each in originals.values() if type(each) is not MethodDescriptorType and callable(each)]
    if of_psycopg2 := {each for each in kinds if each.__module__ == "psycopg2.extensions"}:
        # The instances of these static classes do not show their class to the collector. A cursor is found through its
        # connection, and a connection through the encoder of its character set.
        extensions = sys.modules["psycopg2.extensions"]
        kinds.add(extensions.connection)
        targets += _encoders_in_use(set(extensions.encodings.values()))
    targets += _with_subclasses(kinds - of_psycopg2)
    in_c = tuple(kinds)
    known: dict[int, object] = {}
    methods: list[Any] = []
    while targets:
        if len(targets) > TARGETS_MAX:
            return _all_methods()
        referrers = gc.get_referrers(*targets)
        methods += filter(_is_method, referrers)
        targets = [each for each in referrers if issubclass(type(each), in_c) and id(each) not in known]
        known.update((id(each), each) for each in targets)
    return methods


def _with_subclasses(kinds: Iterable[type]) -> Iterator[type]:
    for kind in kinds:
        yield kind
        yield from _with_subclasses(kind.__subclasses__())


def _encoders_in_use(names: Iterable[str]) -> list[object]:
    return [codecs.getencoder(name) for name in names if f"encodings.{aliases.get(name, name)}" in sys.modules]


def _all_methods() -> list[Any]:
    # No bytecode, and so no other thread, may run while the list of all objects exists. The list refers to tuples that
    # other threads are still building, and CPython refuses to resize such a tuple.
    objects = itertools.chain.from_iterable(map(operator.call, [gc.get_objects]))
    callables = list(filter(callable, objects))
    return list(filter(_is_method, callables))


def _is_method(value: object) -> bool:
    return type(value) is MethodType or type(value) is BuiltinMethodType
