"""Runs the JUnit tests in programs/ and the example against real nodes and databases, and inspects the jars."""

import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import zipfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from importlib.metadata import version
from pathlib import Path

import pytest
import xxhash

from tallymq._db.adapter import adapter_of, drive
from tallymq._db.identity import identify
from tallymq.admin import AccessKey
from tests.support import java, toolchains
from tests.support.credentials import enable_authorization
from tests.support.forks import run_cli
from tests.support.nodes import Cluster
from tests.support.servers import MariaDb, MySql, Postgres
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_java, pytest.mark.needs_postgres, pytest.mark.needs_mariadb]
RUN_S = 180
IN_CI = "!soak"
"""JUnit's tag expression for the classes that CI runs."""
GUIDE = toolchains.ROOT / "docs/guides/java.md"
HOSTS = java.PROGRAMS / "src/main/resources/hosts"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster.create(tmp_path_factory.mktemp("node"), node_count=1, settings={"shards": 2}) as made:
        made.start()
        yield made


def prepare_guide(boot, cluster, folder):
    """Compile GuideTest into a folder, with the examples and the settings from the guide's page."""
    for topic in ("orders", "answers", "points", "bills", "withdrawals", "refunds", "shop.replies"):
        cluster.create_topic(topic)
    pages = GUIDE.read_text("utf-8") + GUIDE.with_name("java-interceptors.md").read_text("utf-8")
    blocks = re.findall(r"```(?:java|yaml)\n(.*?)```", pages, re.DOTALL)

    def block_with(text):
        [block] = [block for block in blocks if text in block]
        return block

    (folder / "application.yml").write_text(block_with("service: bank-a") + block_with("probes.enabled"), "utf-8")
    production = block_with("token-file").replace("/run/", f"{folder}/")
    (folder / "application-production.yml").write_text(production, "utf-8")
    template = Path(__file__).with_name("GuideTest.java.in").read_text("utf-8")
    source = re.sub(r"// guide: (.*)", lambda marker: block_with(marker[1]), template)
    (folder / "GuideTest.java").write_text(source, "utf-8")
    options = [*(f"-J{option}" for option in toolchains.QUICK_JVM), "-proc:none", "-parameters", "-d", "."]
    toolchains.run(folder, "javac", *options, "-cp", java.programs_path(boot), "GuideTest.java")


def assert_junit_passes(boot, classes, cluster, server, more_classes=None, filters=(), **variables):
    path = (f"{more_classes}:" if more_classes else "") + java.programs_path(boot)
    _, *launcher = java.command(path, "org.junit.platform.console.ConsoleLauncher")
    arguments = [f"-Djdk.net.hosts.file={HOSTS}", *launcher]
    selection = [f"--select-class=tests.{name}Test" for name in classes.split()]
    environment = {
        "TEST_NODES": cluster.addresses,
        "TEST_DATABASE": java.jdbc_url(server),
        "TEST_CLI": str(Path(sys.executable).with_name("tallymq")),
    }
    options = ["execute", "--fail-if-no-tests", "--disable-ansi-colors", *selection, *filters]
    assert " 0 tests failed" in toolchains.run(java.PROGRAMS, "java", *arguments, *options, **environment, **variables)


@pytest.mark.parametrize(
    ("boot", "database", "tags"),
    [
        (java.BOOT_4, Postgres, IN_CI),
        pytest.param(java.BOOT_4, Postgres, "", marks=pytest.mark.soak),
        pytest.param(java.BOOT_3, MariaDb, "!any-platform", marks=pytest.mark.soak),
        pytest.param(java.BOOT_3, Postgres, "", marks=pytest.mark.soak),
        pytest.param(java.BOOT_4, MariaDb, "", marks=pytest.mark.soak),
        pytest.param(java.BOOT_4, MySql, "", marks=[pytest.mark.soak, pytest.mark.needs_mysql]),
    ],
)
def test_the_situations_and_the_starter(cluster, boot, database, tags, tmp_path):
    # The tests mostly wait for timers, so two JVMs run side by side. Each drops tables, and so has its own database.
    classes = "Starter Listener Aspect Pools Mistakes Tenant Production Rename SecondTransaction Connections Relay"
    other_classes = "Commit Situations Faults Saga Lifecycle ManagedDatabase OwnRows Sessions PlainJdbc"
    if boot == java.BOOT_4:
        # These do not depend on the database. Maven has run the first two under Boot 3.
        other_classes += " TestMode Interceptor Sending Flush"
    if tags == IN_CI:
        other_classes += " Guide"  # Only once, because its topics have fixed names.
        prepare_guide(boot, cluster, tmp_path)
    filters = [f"--include-tag={tags}"] if tags else []
    with database() as server, server.connect() as db, db.cursor() as cursor:
        with database() as other_server, ThreadPoolExecutor() as threads:
            other = threads.submit(assert_junit_passes, boot, other_classes, cluster, other_server, tmp_path, filters)
            assert_junit_passes(boot, classes, cluster, server, filters=filters)
            other.result()
        # Python can answer the checks of Java only if both name the database alike.
        stamp = drive(adapter_of(db), db, identify("postgresql" if database is Postgres else "mysql")).stamp
        cursor.execute("SELECT producer_group FROM tallymq_relay WHERE owner = 'server'")
        assert list(cursor.fetchall()) == [("server {:016x} {:016x}".format(*stamp),)]
        cursor.execute("SELECT CONCAT(consumer_group, ' ', topic) FROM tallymq_pruned")
        notices = {(xxhash.xxh3_128_hexdigest(pruned.encode()),) for (pruned,) in cursor.fetchall()}
        assert notices
        cursor.execute("SELECT message_id FROM tallymq_inbox WHERE consumer_group = '' AND queue_offset = 0")
        assert set(cursor.fetchall()) == (set() if database is Postgres else notices)


@pytest.mark.soak
def test_a_silent_address_is_left_and_a_stuck_runner_is_named(cluster):
    with Postgres() as server:
        assert_junit_passes(java.BOOT_4, "LongWaits", cluster, server)


@pytest.mark.soak
def test_autosave_works_with_a_driver_that_releases_the_librarys_savepoints(cluster):
    filters = ["--include-methodname=.*joinedStatementsWorkWithTheDriversOptions"]
    with Postgres() as server:
        assert_junit_passes(java.BOOT_4, "Pools", cluster, server, java.driver_path("42.7.7"), filters)


@pytest.mark.soak
def test_tls_and_tokens(tmp_path):
    with Cluster.create(tmp_path, operator="operator") as secure, Postgres() as server:
        secure.start()
        variables = {
            "TEST_TOKEN": enable_authorization(secure, "root"),
            "TEST_UNKNOWN_TOKEN": AccessKey.generate().credential,
            "TEST_CERTIFICATES": str(tmp_path / "certs"),
        }
        assert_junit_passes(java.BOOT_4, "Secure", secure, server, **variables)


@pytest.mark.soak
def test_the_guides_application_works_with_its_production_profile(tmp_path):
    with Cluster.create(tmp_path, operator="operator") as secure, Postgres() as server:
        secure.start()
        folder = tmp_path / "guide"
        (folder / "tls").mkdir(parents=True)
        (folder / "secrets").mkdir()
        prepare_guide(java.BOOT_4, secure, folder)
        (folder / "secrets/bank-a.key").write_text(enable_authorization(secure, "root"))
        for issued, name in {"ca.pem": "ca.crt", "operator.pem": "tls.crt", "operator-key.pem": "tls.key"}.items():
            shutil.copy(tmp_path / "certs" / issued, folder / "tls" / name)
        assert_junit_passes(java.BOOT_4, "Guide", secure, server, folder, TEST_PROFILE="production")


@pytest.mark.soak
def test_the_circuit_breaker_lets_an_election_pass(tmp_path):
    with Cluster.create(tmp_path) as three, Postgres() as server:
        three.start()
        leader = statistics.mode(three.wait_leaders().values())
        nodes = sorted(three.nodes, key=lambda node: node.name != leader)
        pids = ",".join(str(node.process.pid) for node in nodes)
        assert_junit_passes(java.BOOT_4, "Election", three, server, TEST_PIDS=pids)


@pytest.mark.soak
def test_the_example_works_with_the_tools(cluster):
    bank = java.command(java.build_example(), "bank.Bank")

    def cli(*words):
        ran = run_cli(*words, "--server", cluster.addresses)
        assert ran.returncode == 0, ran.stdout + ran.stderr
        return ran.stdout

    with Postgres() as server, server.connect() as db, ExitStack() as stack:

        def is_credited():
            return db.execute("SELECT balance FROM account ORDER BY id").fetchall() == [(1100,), (900,)]

        db.execute((toolchains.EXAMPLES / "accounts.sql").read_text("utf-8"))
        environment = os.environ | {"JDBC_URL": java.jdbc_url(server), "TALLYMQ_NODES": cluster.addresses}
        receiver = stack.enter_context(subprocess.Popen([*bank, "--spring.profiles.active=receive"], env=environment))
        stack.callback(receiver.kill)
        subprocess.run([*bank, "send", "lilei", "hanmeimei", "100"], env=environment, check=True, timeout=RUN_S)
        wait_for("the credit", is_credited, RUN_S)
        cli("doctor", server.url)
        assert "Found 1 message" in cli("message", "trace", "hanmeimei", "--from", server.url, "--inbox", server.url)
        reconcile = ("reconcile", "bank", "transfers", "--inbox", server.url)
        cli(*reconcile)
        db.execute("DELETE FROM tallymq_inbox; UPDATE account SET balance = 1000 WHERE id = 'hanmeimei'")
        cli(*reconcile, "--repair")
        wait_for("the repaired credit", is_credited, RUN_S)


@pytest.mark.soak
def test_the_example_refuses_a_transfer_without_an_amount():
    _, *bank = java.command(java.build_example(), "bank.Bank")
    with pytest.raises(RuntimeError, match="usage: send FROM TO AMOUNT"):
        toolchains.run(toolchains.EXAMPLES, "java", *bank, "send", "lilei", "hanmeimei")


def test_the_jars_have_only_private_classes_and_describe_each_setting():
    java.install_library()
    with zipfile.ZipFile(java.LIBRARY / f"core/target/tallymq-core-{version('tallymq')}.jar") as jar:
        names = [name for name in jar.namelist() if not name.endswith("/")]
    exposed = [name for name in names if name.endswith(".class") or name.startswith("META-INF/services/")]
    assert [name for name in exposed if not name.startswith(("tallymq/", "META-INF/services/tallymq.shaded."))] == []
    assert [name for name in exposed if name.startswith("tallymq/v1/")] == []
    # Java 25 warns if Netty looks for native libraries, or if protobuf's lite runtime uses sun.misc.Unsafe.
    assert [name for name in exposed if "/channel/epoll/" in name or "/internal/tcnative/" in name] == []
    assert "tallymq/shaded/com/google/protobuf/GeneratedMessage.class" in exposed

    metadata = java.LIBRARY / "starter/target/classes/META-INF/spring-configuration-metadata.json"
    settings = json.loads(metadata.read_text("utf-8"))["properties"]
    guide = GUIDE.read_text("utf-8")
    assert settings
    for setting in settings:
        assert setting.get("description"), setting
        assert f"`{setting['name'].removeprefix('tallymq.')}`" in guide


def test_a_later_build_cannot_overwrite_the_installed_jars():
    java.install_library()
    jars = list(java.LIBRARY.glob("*/target/tallymq-*.jar"))
    assert jars
    assert [jar.name for jar in jars if jar.stat().st_nlink > 1] == []
