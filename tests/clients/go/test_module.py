"""The Go module passes Go's checks, has fresh generated code, and can be used from outside the checkout."""

import os
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests.support.toolchains import EXAMPLES, GO_LIBRARY, GO_MODULE, ROOT, go, pinned_go_tool, run, run_go_tool
from tests.support.waiting import wait_for

pytestmark = pytest.mark.needs_go

INTEGRATION = GO_LIBRARY / "integration"
OTHERS = (EXAMPLES / "go", ROOT / "benchmarks" / "unary", ROOT / "benchmarks" / "library" / "load")


def test_gofmt_and_go_vet_find_nothing():
    assert run(ROOT, "gofmt", "-l", *map(str, (GO_LIBRARY, *OTHERS))) == ""
    for folder in (GO_LIBRARY, *OTHERS):
        go(folder, "vet", "./...")
    go(INTEGRATION, "vet", "-tags=libsqlite3", "./...")


@pytest.mark.soak
def test_staticcheck_finds_nothing():
    assert run_go_tool(GO_LIBRARY, pinned_go_tool("staticcheck"), "./...") == ""


def test_the_unit_tests_and_the_shared_vectors_pass():
    assert "ok" in go(GO_LIBRARY, "test", "-race", "-count=1", ".", "./internal/...", "./tallytest")


def test_the_participant_of_the_guide_is_the_one_that_the_unit_tests_run():
    guide = (ROOT / "docs/guides/go.md").read_text("utf-8")
    (example,) = re.findall(r"```go\n(func reserve.*?)```", guide, re.DOTALL)
    assert example in (GO_LIBRARY / "tallytest/saga_test.go").read_text("utf-8")


def test_the_generated_files_are_fresh(tmp_path):
    run(GO_LIBRARY, "sh", "generate.sh", str(tmp_path), PYTHON=sys.executable, GOFLAGS="-buildvcs=false")
    generated = [path.relative_to(tmp_path) for path in tmp_path.rglob("*") if path.is_file()]
    stale = [str(name) for name in generated if (tmp_path / name).read_bytes() != (GO_LIBRARY / name).read_bytes()]
    assert generated
    assert stale == [], "run: make stubs"


def test_users_depend_on_no_driver_or_orm_of_the_tests():
    assert not re.search("sqlite|mysql|lib/pq|gorm|sqlx|uptrace", (GO_LIBRARY / "go.mod").read_text("utf-8"))
    assert "pgx" not in go(GO_LIBRARY, "list", "-deps", ".", "./tallysql")


def test_only_tallyotel_links_opentelemetry():
    assert "opentelemetry" not in go(GO_LIBRARY, "list", "-deps", ".", "./tallysql", "./tallypgx", "./tallytest")


def by_path(_folder):
    return str(GO_LIBRARY), {}


def by_git_url(folder):
    """Publish the module as a repository, which git finds under a made-up host name."""
    repository = shutil.copytree(GO_LIBRARY, folder / "tallymq-go.git")
    # With a fixed author and time, the same files have the same version, which Go has then cached.
    author = {"NAME": "Test", "EMAIL": "test@example.com", "DATE": "2020-01-01T00:00:00Z"}
    fixed = {f"GIT_{role}_{key}": value for role in ("AUTHOR", "COMMITTER") for key, value in author.items()}
    for words in (["init", "--initial-branch=main"], ["add", "."], ["commit", "--no-gpg-sign", "--message=Publish"]):
        run(repository, "git", *words, **fixed)
    return f"git.example.com/acme/tallymq-go.git@{run(repository, 'git', 'rev-parse', 'HEAD').strip()}", {
        "GOPRIVATE": "git.example.com",
        "GIT_ALLOW_PROTOCOL": "file:https",
        "GIT_CONFIG_COUNT": "1",
        "GIT_CONFIG_KEY_0": f"url.{repository.with_suffix('').as_uri()}.insteadOf",
        "GIT_CONFIG_VALUE_0": "https://git.example.com/acme/tallymq-go",
    }


@pytest.mark.soak
@pytest.mark.needs_postgres
@pytest.mark.parametrize("locate", [by_path, by_git_url])
def test_the_example_works_in_a_new_module(locate, cluster, postgres, tmp_path):
    (folder := tmp_path / "bank").mkdir()
    shutil.copy(EXAMPLES / "go" / "main.go", folder)
    replacement, variables = locate(tmp_path)
    for words in (["init", "example.com/bank"], ["edit", "-replace", f"{GO_MODULE}={replacement}"], ["tidy"]):
        go(folder, "mod", *words, **variables)
    go(folder, "build", "-o", "bank", **variables)

    settings = {"TALLYMQ_SERVER": cluster.nodes[0].client_address, "DATABASE_URL": postgres.url}
    with postgres.connect() as db:
        db.execute("DROP TABLE IF EXISTS account; " + (EXAMPLES / "accounts.sql").read_text("utf-8"))
        send = partial(run, folder, str(folder / "bank"), "send", "lilei", "hanmeimei", **settings)
        with ThreadPoolExecutor(10) as threads:
            list(threads.map(send, ["10"] * 10))
        with pytest.raises(RuntimeError, match="account_balance_check"):
            send("5000")
        with subprocess.Popen([folder / "bank", "receive"], env=os.environ | settings) as receiver:
            try:
                balances = "SELECT balance FROM account ORDER BY id DESC"
                wait_for("the credit", lambda: db.execute(balances).fetchall() == [(900,), (1100,)])
            finally:
                receiver.terminate()
        assert receiver.returncode == 0


@pytest.mark.needs_postgres
def test_the_example_has_enough_connections_for_its_workers(cluster, postgres, tmp_path):
    bank = str(tmp_path / "bank")
    go(EXAMPLES / "go", "build", "-o", bank)
    # Four connections are pgx's default on up to four CPUs.
    settings = {"TALLYMQ_SERVER": cluster.nodes[0].client_address, "DATABASE_URL": f"{postgres.url}&pool_max_conns=4"}
    log = tmp_path / "receiver.log"
    with postgres.connect() as db, log.open("w") as stderr:
        db.execute("DROP TABLE IF EXISTS account; " + (EXAMPLES / "accounts.sql").read_text("utf-8"))
        run(tmp_path, bank, "send", "lilei", "hanmeimei", "10", **settings)
        with subprocess.Popen([bank, "receive"], env=os.environ | settings, stderr=stderr) as receiver:
            try:
                balances = "SELECT balance FROM account ORDER BY id DESC"
                wait_for("the credit", lambda: db.execute(balances).fetchall() == [(990,), (1010,)])
            finally:
                receiver.terminate()
    assert "the pool is too small" not in log.read_text("utf-8")
