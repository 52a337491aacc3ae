"""Lets the client's lower layers reach the optional packages above them, without naming those packages.

`tallymq/__init__.py`, which is above all layers, registers each extension under a name. A lower layer asks for that
name when it first meets a `memory://` address or an ORM's object. The module is imported only then.

Importing `tallymq` imports this module, so it must import nothing slow.
"""

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_modules: dict[str, str] = {}


def register(name: str, module: str) -> None:
    """Name the module that provides an extension."""
    _modules[name] = module


def load_extension(name: str) -> Any:  # noqa: ANN401 - a module
    """Import and return the module of an extension."""
    import importlib

    return importlib.import_module(_modules[name])
