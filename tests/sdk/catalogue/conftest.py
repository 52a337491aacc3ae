import pytest

from tests.sdk.catalogue.processes import Runner
from tests.support.sdk.drivers import SERVERS


@pytest.fixture(scope="module")
def runner(request, tmp_path_factory):
    """Return a function that makes a Runner. Processes and servers start when they are first used."""
    folder = tmp_path_factory.mktemp("catalogue")
    made = []

    def place_of(dialect):
        return request.getfixturevalue(SERVERS[dialect]) if dialect in SERVERS else folder

    def make(name, *arguments, **options):
        made.append(Runner(f"{request.path.stem}_{name}", place_of, *arguments, **options))
        return made[-1]

    yield make
    for each in made:
        each.cleanup.close()


@pytest.fixture(scope="module")
def bare(runner):
    return runner("bare", "bare")
