"""The Node.js package's static checks, and its version."""

import json
from importlib.metadata import version

import pytest

from tests.support import nodejs, toolchains


@pytest.mark.needs_npm
def test_the_package_is_linted():
    nodejs.build()
    assert "Found 0 warnings and 0 errors" in toolchains.run(nodejs.PACKAGE, "npm", "run", "lint")


def test_the_package_has_the_products_version_and_names_no_registry():
    manifest = json.loads((nodejs.PACKAGE / "package.json").read_text("utf-8"))
    assert manifest["version"] == version("tallymq")
    assert f"tallymq-{manifest['version']}.tgz" in (toolchains.ROOT / "docs/guides/node.md").read_text("utf-8")
    assert '"resolved"' not in (nodejs.PACKAGE / "package-lock.json").read_text("utf-8")
