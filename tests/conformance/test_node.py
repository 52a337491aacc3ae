"""The client of the Node.js example passes the conformance suite."""

import pytest

from tests.conformance.runner import assert_conforms
from tests.support.toolchains import NODE_EXAMPLE, build_node

pytestmark = [pytest.mark.needs_npm, pytest.mark.needs_postgres]
PROGRAM = str(NODE_EXAMPLE / "dist/src/conformance.js")


def test_node_conforms(tmp_path):
    node, _ = build_node()
    assert_conforms([node, PROGRAM], tmp_path)


@pytest.mark.soak
def test_node_conforms_when_prisma_owns_the_transactions(tmp_path):
    node, _ = build_node()
    build_node("build:orms")
    assert_conforms([node, PROGRAM, "prisma"], tmp_path)
