"""Imports a library on first use, and explains what to do if it is missing or broken."""

import importlib
from typing import Any

from tallymq.exceptions import ConfigurationError


def load(module: str, attribute: str, *, purpose: str, install: str) -> Any:  # noqa: ANN401 - a module
    """Import a module and return it.

    Args:
        module: The module's full name.
        attribute: A name that the module defines once it is fully imported.
        purpose: What needs it, as the subject of the error message.
        install: The argument of `pip install` that provides it.

    Raises:
        ConfigurationError: The module is missing, fails to import, or is only partly imported.
    """
    try:
        library = importlib.import_module(module)
        getattr(library, attribute)
    except ModuleNotFoundError as error:
        package = (error.name or module).partition(".")[0]
        raise ConfigurationError(
            f"{purpose} needs the package {package}.", hint=f"Install it with: pip install '{install}'"
        ) from error
    except Exception as error:
        raise ConfigurationError(
            f"{purpose} needs {module}, which is installed but cannot be imported: {type(error).__name__}: {error}.",
            hint=f"Uninstall the broken package, then run: pip install '{install}'",
        ) from error
    return library
