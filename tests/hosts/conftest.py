import pytest


@pytest.fixture(scope="session")
def host_disk():
    from tests.hosts.host import build_host

    return build_host()


@pytest.fixture(scope="module")
def host(host_disk, tmp_path_factory):
    """A running guest, which the tests of one file share."""
    from tests.hosts.guest import Guest

    with Guest(host_disk, tmp_path_factory.mktemp("host")) as guest:
        yield guest
