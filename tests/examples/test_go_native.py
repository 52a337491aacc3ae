"""The Go client of the native API passes Go's checks and works against real nodes."""

import subprocess
from collections.abc import Iterator

import pytest

from tests.support import toolchains
from tests.support.nodes import Cluster

EXAMPLE = toolchains.EXAMPLES / "go"
RUN_S = 180

pytestmark = pytest.mark.needs_go


def run(*command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=RUN_S, check=False)


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> str:
    path = str(tmp_path_factory.mktemp("go") / "example")
    toolchains.go(EXAMPLE, "build", "-o", path, "./native")
    return path


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster.create(tmp_path_factory.mktemp("nodes"), node_count=3) as made:
        made.start()
        yield made


@pytest.mark.soak
def test_the_module_is_clean_and_computes_what_the_vectors_say() -> None:
    toolchains.go(EXAMPLE, "vet", "./...")
    toolchains.go(EXAMPLE, "test", "-count=1", "./native")
    with toolchains.exclusive("go"):
        assert toolchains.run(EXAMPLE, "gofmt", "-l", ".") == ""


@pytest.mark.soak
def test_it_commits_rolls_back_answers_a_check_and_consumes(program: str, cluster: Cluster) -> None:
    # Run against each node twice: leftovers of an earlier run must not confuse the example.
    for address in [node.client_address for node in cluster.nodes] * 2:
        ran = run(program, "-server", address, "-timeout", "2m")
        assert ran.returncode == 0, ran.stdout + ran.stderr
        first_words = [line.split()[0] for line in ran.stdout.splitlines()]
        assert first_words == ["prepared"] * 3 + ["committed", "rolled", "answered"] + ["received"] * 2 + ["Everything"]


def test_it_says_so_where_something_is_wrong(program: str, cluster: Cluster) -> None:
    address = cluster.nodes[0].client_address
    refused = run(program, "-server", address, "-topic", "not a name")
    assert refused.returncode == 1
    assert "ILLEGAL_NAME" in refused.stderr
