"""The guard refuses the versions of a driver that its extra does not allow."""

import importlib
import tomllib

import pytest
from packaging.requirements import Requirement

from tallymq._db import patches
from tallymq.exceptions import ConfigurationError
from tests.support.paths import ROOT

EXTRAS = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["optional-dependencies"]


@pytest.mark.parametrize("package", ["aiomysql", "aiosqlite", "asyncpg", "psycopg", "psycopg2", "sqlalchemy"])
def test_the_guard_begins_with_the_oldest_version_of_the_extra(package, monkeypatch):
    (floor,) = Requirement(EXTRAS[package][0]).specifier
    *leading, last = floor.version.split(".")
    module = importlib.import_module(package)

    monkeypatch.setattr(module, "__version__", floor.version)
    patches.require(package)

    monkeypatch.setattr(module, "__version__", ".".join([*leading, str(int(last) - 1)]))
    with pytest.raises(ConfigurationError, match=f"Install {package} {floor.version} or later"):
        patches.require(package)
