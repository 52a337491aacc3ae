"""`npm test`: builds the package, starts a node and each installed database, and runs `node --test ARGUMENTS`."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.clients.node.suites import addresses_of, suites_for
from tests.support import nodejs
from tests.support.needs import NEEDS
from tests.support.nodes import Cluster
from tests.support.programs import program_path
from tests.support.servers import MariaDb, Postgres

DATABASES = (("PostgreSQL", Postgres, "needs_postgres"), ("MariaDB", MariaDb, "needs_mariadb"))


def passes_on(database) -> bool:
    with (
        tempfile.TemporaryDirectory() as folder,
        Cluster.create(Path(folder), node_count=1) as cluster,
        database() as server,
    ):
        cluster.start()
        scripts = [nodejs.program(f"{name}.test")[-1] for name in suites_for(server)]
        # The files share a database, and some lock or drop its tables.
        command = [program_path("node"), "--test", "--test-concurrency=1", *sys.argv[1:], *scripts]
        environment = os.environ | addresses_of(cluster, server)
        return subprocess.run(command, cwd=nodejs.PACKAGE, env=environment, check=False).returncode == 0


def main() -> None:
    results = {}
    for name, database, need in DATABASES:
        if not NEEDS[need]():
            print(f"Building the package, and testing it on {name}", flush=True)
            results[name] = "passed" if passes_on(database) else "failed"
    for name, *_ in DATABASES:
        print(f"{name}: {results.get(name, 'skipped, because its server is not installed')}")
    if not results:
        sys.exit("The tests need one of them. On Debian or Ubuntu: apt-get install postgresql mariadb-server")
    sys.exit("failed" in results.values())


if __name__ == "__main__":
    main()
