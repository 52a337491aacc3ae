"""`tallymq apply` works with the servers of earlier releases, and refuses in its plan what they cannot do."""

import pytest

from tests.compatibility.releases import export, soak_unless
from tests.support.nodes import Cluster

pytestmark = [pytest.mark.long, pytest.mark.needs_release]

RELEASES = [pytest.param("24147729", id="0.8.0"), pytest.param("dcf80cd9", id="0.5.0", marks=soak_unless(False))]
FILE = """
cluster = "tests"
[tenants.acme]
max-topics = 9
[topics.orders]
retention = "30d"
[groups.billing]
attempts = 7
topics = {topics}
[users.billing]
keys = ["{key}"]
grants = [{{ role = "consumer", topic = "orders", group = "billing" }}]
"""


@pytest.mark.parametrize("release", RELEASES)
def test_a_file_is_applied_to_an_older_server(release, bare_cli, clean_environment, tmp_path):
    key = bare_cli("user", "make-key", str(tmp_path / "billing.key")).out.strip()
    with Cluster.create(tmp_path / "cluster", node_count=1) as cluster:
        cluster.nodes[0].environment = export(release, tmp_path / release)
        cluster.start()

        def apply(topics, *flags):
            (tmp_path / "shop.toml").write_text(FILE.format(topics=topics, key=key))
            return bare_cli(
                "--server", cluster.addresses, "--timeout=60s", "apply", str(tmp_path / "shop.toml"), *flags
            )

        assert apply(["orders"]).code == 0
        assert apply(["orders"], "--dry-run").code == 0
        leaving = apply([], "--yes")
        assert leaving.code == 4
        assert "Refused: group billing cannot leave orders" in leaving.out
