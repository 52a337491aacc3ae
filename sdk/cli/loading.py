"""Finds the client that `tallymq worker` is to run: imports the user's module, and follows the name to an object."""

import importlib
import os
import sys
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType

from tallymq._base.callables import accepts
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure

DEFAULT_NAME = "tally"
FORMS = "Write MODULE:NAME or FILE.py:NAME, such as bank.consumers:tally."
_OUR_FRAMES = (str(Path(__file__).parent), str(Path(importlib.__file__).parent), "<frozen importlib")


def load(target: str) -> object:
    """Return what a target names, or the result of calling it if it is a factory. Raises Failure."""
    where, name = _split(target.strip())
    # A console script has its own folder on the path, not the current one.
    sys.path.insert(0, str(Path.cwd()))
    module = _import_file(Path(where)) if _is_path(where) else _import_module(where)
    found = _follow(module, name or DEFAULT_NAME)
    if _is_client(found):
        return found
    if not callable(found) or not accepts(found, 0):
        raise _usage(
            f"{name or DEFAULT_NAME} in {module.__name__} is {describe(found)}, not a Tally, an AsyncTally or a "
            "function without arguments that returns one.",
            _suggestion(module),
        )
    with users_code(f"{target} failed."):
        return found()


def _is_client(value: object) -> bool:
    # Imported on use, so that other commands start faster.
    from tallymq._runtime.registry import Registry

    return issubclass(type(value), Registry)


def describe(value: object) -> str:
    """Name a value's type for an error message."""
    return "None" if value is None else f"of type {type(value).__name__}"


@contextmanager
def users_code(message: str) -> Iterator[None]:
    """Print the traceback of an error in the block, from the user's first frame on, and raise Failure instead."""
    try:
        yield
    except Failure:
        raise
    except Exception as error:
        trace = error.__traceback__
        while trace is not None and trace.tb_frame.f_code.co_filename.startswith(_OUR_FRAMES):
            trace = trace.tb_next
        traceback.print_exception(type(error), error, trace)
        raise Failure(Exit.FAILURE, message, hint="See the traceback above.") from error


def _usage(message: str, hint: str = FORMS) -> Failure:
    return Failure(Exit.USAGE, message, hint=hint)


def _is_path(where: str) -> bool:
    return where.endswith(".py") or "/" in where or os.sep in where


def _split(target: str) -> tuple[str, str]:
    """Return the module or file, and the name in it, which may be empty."""
    where, colon, name = target.rpartition(":")
    if not colon or Path(target).drive == where + colon:
        where, name = target, ""
    name = name.removesuffix("()")
    is_module = all(where.split(".")) and ":" not in where
    if not (_is_path(where) or is_module) or (name and not all(part.isidentifier() for part in name.split("."))):
        raise _usage(f"{target!r} does not name a client.")
    return where, name


def _import_module(name: str) -> ModuleType:
    with users_code(f"Importing {name} failed."):
        try:
            return importlib.import_module(name)
        except ModuleNotFoundError as error:
            if not f"{name}.".startswith(f"{error.name}."):
                raise
            parent, _, last = name.rpartition(".")
            hint = f"Did you mean {parent}:{last}?" if hasattr(sys.modules.get(parent), last) else FORMS
            raise _usage(f"There is no module {error.name} in {Path.cwd()} or on Python's path.", hint) from None


def _import_file(given: Path) -> ModuleType:
    """Import a file under the name that it has in its package, so that its own imports work and it runs once."""
    path = Path(os.path.abspath(given.expanduser()))
    path = path / "__init__.py" if path.is_dir() else path if path.suffix else path.with_suffix(".py")
    if path.suffix != ".py" or not path.is_file():
        raise _usage(f"There is no Python file {path}.")
    root, parts = path.parent, [] if path.stem == "__init__" else [path.stem]
    while (root / "__init__.py").is_file():
        root, parts = root.parent, [root.name, *parts]
    if any("." in part for part in parts):
        raise _usage(f"{path} cannot be imported, because of a dot in its name.", "Rename it.")
    sys.path.insert(0, str(root))
    module = _import_module(".".join(parts))
    if not path.samefile(getattr(module, "__file__", None) or root):
        raise _usage(f"{path} has the name of another module: {module!r}.", "Rename it.")
    return module


def _follow(module: ModuleType, name: str) -> object:
    found: object = module
    for part in name.split("."):
        if not hasattr(found, part):
            source = getattr(module, "__file__", None) or "no file"
            raise _usage(f"Module {module.__name__} ({source}) has no {name}.", _suggestion(module))
        found = getattr(found, part)
    return found


def _suggestion(module: ModuleType) -> str:
    # Not isinstance(), which would evaluate lazy proxies such as Django's settings.
    names = [f"{module.__name__}:{name}" for name, value in vars(module).items() if _is_client(value)]
    return f"Did you mean {' or '.join(names)}?" if names else "Name a client at the module's top level, or a factory."
