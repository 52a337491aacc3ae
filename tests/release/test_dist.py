"""`make dist` builds the right files, and each guide's first example runs from them alone.

Both are in one file, because each process that runs some of these tests must build the files.
"""

import json
import os
import re
import shutil
import sqlite3
import subprocess
import sys
import tarfile
import zipfile
from contextlib import closing, contextmanager
from importlib.metadata import version
from pathlib import Path

import pytest

from tests.deployment.files import helm_template, output_of
from tests.release.reader import Reader, code_with
from tests.support import java, nodejs
from tests.support.nodes import Cluster
from tests.support.project_files import PACKAGES, PAGES
from tests.support.sdk.banks import balance
from tests.support.servers import Postgres
from tests.support.toolchains import EXAMPLES, GO_LIBRARY, ROOT, run
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.soak,
    pytest.mark.needs_bubblewrap,
    pytest.mark.needs_helm,
    pytest.mark.needs_java,
    pytest.mark.needs_npm,
    pytest.mark.needs_release,
]

VERSION = version("tallymq")
WHEEL = f"tallymq-{VERSION}-py3-none-any.whl"
SDIST = f"tallymq-{VERSION}.tar.gz"
JAVA_MODULES = (f"tallymq-core-{VERSION}", f"tallymq-spring-boot-starter-{VERSION}")
TUTORIAL = "docs/tutorial.md"
TRANSFER_S = 180
JPA = """
<dependency><groupId>org.springframework.boot</groupId><artifactId>spring-boot-starter-data-jpa</artifactId></dependency>
"""


def members(path):
    """Return the content of each file in an archive, by name. Any other file is its own member."""
    if path.suffix in (".whl", ".jar"):
        with zipfile.ZipFile(path) as archive:
            return {name: archive.read(name) for name in archive.namelist()}
    if path.suffix in (".gz", ".tgz"):
        with tarfile.open(path) as archive:
            return {each.name: archive.extractfile(each).read() for each in archive if each.isfile()}
    return {path.name: path.read_bytes()}


def tracked(*paths):
    return run(ROOT, "git", "ls-files", *paths).splitlines()


def test_dist_has_these_files_and_a_checksum_of_each(dist):
    expected = {WHEEL, SDIST, f"tallymq-{VERSION}.tgz", f"tallymq-chart-{VERSION}.tgz", f"tallymq-parent-{VERSION}.pom"}
    expected |= {module + ending for module in JAVA_MODULES for ending in (".jar", "-sources.jar", ".pom")}
    assert {path.name for path in dist.iterdir()} == {*expected, "SHA256SUMS"}
    checked = run(dist, "sha256sum", "--check", "--strict", "SHA256SUMS", LC_ALL="C")
    assert set(checked.splitlines()) == {f"{name}: OK" for name in expected}


def test_no_stray_file_and_no_path_of_the_build_machine_gets_in(dist):
    places = [str(place).encode() for place in (dist.parent, ROOT, sys.prefix, Path.home() / ".m2")]
    for path in dist.iterdir():
        for name, content in members(path).items():
            assert not re.search("stray_file|__pycache__|node_modules", name), (path.name, name)
            assert [place for place in places if place in content] == [], (path.name, name)


def test_the_wheel_has_exactly_the_files_of_the_packages(dist):
    expected = {f"tallymq/{name.removeprefix('sdk/')}" for name in tracked(*PACKAGES)}
    # These describe the source, or serve the tests of the other libraries.
    expected = {name for name in expected if not name.endswith((".json", ".yaml"))}
    assert {name for name in members(dist / WHEEL) if ".dist-info/" not in name} == expected


def test_the_sdist_has_what_the_image_and_the_systemd_unit_need_and_no_tests(dist):
    names = {name.partition("/")[2] for name in members(dist / SDIST)}
    tops = {name.partition("/")[0] for name in names}
    assert set(re.findall(r"^!(.*)", (ROOT / ".dockerignore").read_text("utf-8"), re.MULTILINE)) <= tops
    assert {".dockerignore", "packaging/docker/Dockerfile", "packaging/systemd/tallymqd.service"} <= names
    assert "packaging/docker/compose.yaml" in names
    assert "tests" not in tops


def test_the_pages_name_only_files_and_extras_that_exist(dist):
    text = "".join(page.read_text("utf-8") for page in PAGES)
    named = re.findall(r"/path/to/dist/([\w.-]+)(?:\[(.*?)\])?", text)
    metadata = members(dist / WHEEL)[f"tallymq-{VERSION}.dist-info/METADATA"].decode()
    assert {name for name, _ in named} <= {path.name for path in dist.iterdir()}
    extras = {extra for _, listed in named for extra in listed.split(",") if extra}
    assert {"server"} <= extras <= set(re.findall(r"^Provides-Extra: (.*)", metadata, re.MULTILINE))


def build_without_sources(root, **variables):
    script = root / "packaging/release/build_dist.py"
    script.parent.mkdir(parents=True)
    shutil.copy(ROOT / "packaging/release/build_dist.py", script)
    shutil.copy(ROOT / "pyproject.toml", root)
    return subprocess.run([sys.executable, script], env=os.environ | variables, capture_output=True, text=True)


def test_a_missing_tool_is_named_at_once(tmp_path):
    ran = build_without_sources(tmp_path, PATH=os.devnull)
    assert ran.returncode == 1
    assert "make dist needs git, npm, mvn, helm" in ran.stderr


def test_a_failed_build_names_its_cause_and_leaves_no_older_files(tmp_path):
    (tmp_path / "dist").mkdir()
    (tmp_path / "dist" / WHEEL).touch()
    ran = build_without_sources(tmp_path, LC_ALL="C")
    assert ran.returncode == 1
    assert "not a git repository" in ran.stderr
    assert not (tmp_path / "dist").exists()


@pytest.fixture
def reader(dist, tmp_path):
    return Reader(tmp_path, dist)


@pytest.fixture(scope="module")
def operator(dist, tmp_path_factory):
    """A reader who has followed the tutorial's first step."""
    made = Reader(tmp_path_factory.mktemp("operator"), dist)
    made.run(code_with(TUTORIAL, WHEEL))
    return made


@pytest.fixture
def address(operator, tmp_path):
    """The address of a new node, which runs from the wheel."""
    cluster = Cluster.create(tmp_path, node_count=1)
    (node,) = cluster.nodes
    with operator.running(f"venv/bin/tallymqd --config {node.folder}/node.toml 2>&1 | tee {node.log}") as node.process:
        node.wait_ready()
        yield cluster.addresses


@pytest.fixture
def bank():
    with Postgres() as server:
        with server.connect() as db:
            db.execute((EXAMPLES / "accounts.sql").read_text("utf-8"))
        yield server


@contextmanager
def running_until(reader, lines, what, look):
    """Run a program, and begin the block once `look` is true. Fails at once if the program ends."""
    with reader.running(lines) as program:
        wait_for(what, lambda: program.poll() is not None or look(), TRANSFER_S)
        assert program.poll() is None, f"{lines} ended"
        yield


def assert_transfers_once(reader, lines, bank):
    """Run a program in which lilei pays hanmeimei 100."""
    with bank.connect() as db:
        credited = "SELECT 1 FROM account WHERE balance > 1000"
        with running_until(reader, lines, "the credit", lambda: db.execute(credited).fetchall()):
            assert dict(db.execute("SELECT id, balance FROM account").fetchall()) == {"lilei": 900, "hanmeimei": 1100}
            assert db.execute("SELECT count(*) FROM tallymq_inbox").fetchone() == (1,)


def assert_transfers_once_on_sqlite(reader, lines):
    """Run a program that moves 100 from a.db to b.db, which it creates."""

    def inbox_rows():
        with closing(sqlite3.connect(reader.folder / "b.db")) as db:
            has_inbox = db.execute("SELECT 1 FROM sqlite_master WHERE name = 'tallymq_inbox'").fetchall()
            return db.execute("SELECT 1 FROM tallymq_inbox").fetchall() if has_inbox else []

    with running_until(reader, lines, "the inbox row", inbox_rows):
        assert balance(reader.folder / "a.db") == 900
        assert balance(reader.folder / "b.db") == 1100
        assert len(inbox_rows()) == 1


def filled(template, page):
    """Return a template of this folder, with the page's code in place of its "guide:" lines."""
    text = Path(__file__).with_name(template).read_text("utf-8")
    return re.sub(r"// guide: (.*)", lambda marker: code_with(page, marker[1]), text)


def test_the_reader_has_neither_the_checkout_nor_jars_from_an_earlier_install(reader):
    assert reader.run(f"ls {ROOT}").split() in ([], ["build"])
    assert reader.run("ls ~/.m2/repository/example/tallymq") == ""


def test_the_readme(reader, address):
    reader.write("transfer.py", code_with("README.md", "# transfer.py").replace("localhost:7070", address))
    reader.run(f"python3.14 -m venv venv\n. venv/bin/activate\n{code_with('README.md', WHEEL)}")
    assert_transfers_once_on_sqlite(reader, "venv/bin/python transfer.py")


def test_the_tutorial(operator, address):
    for name in ("bank_a.py", "bank_b.py"):
        operator.write(name, code_with(TUTORIAL, f"# {name}").replace("localhost:7070", address))
    pay = code_with(TUTORIAL, "bank_a.py pay").splitlines()[0]
    assert_transfers_once_on_sqlite(operator, f". venv/bin/activate\n{pay}\npython bank_b.py")


@pytest.mark.needs_postgres
def test_the_java_guide(reader, dist, address, bank):
    page = "docs/guides/java.md"
    reader.run(code_with(page, "/path/to/dist"))
    pom = (EXAMPLES / "java/pom.xml").read_text("utf-8")
    ours = re.search(r"<dependency>\s*<groupId>example.tallymq.*?</dependency>", pom, re.DOTALL)[0]
    reader.write("pom.xml", pom.replace(ours, code_with(page, "<dependency>") + JPA))
    reader.write("src/main/resources/application.yml", code_with(page, "service: bank-a"))
    reader.write("src/main/java/bank/Bank.java", filled("Bank.java.in", page))
    reader.run("mvn --batch-mode --quiet compile")
    for module in JAVA_MODULES:
        used = reader.folder / f"target/dependency/{module}.jar"
        assert used.read_bytes() == (dist / used.name).read_bytes()
    reader.variables |= {"SPRING_DATASOURCE_URL": java.jdbc_url(bank), "TALLYMQ_NODES": address}
    assert_transfers_once(reader, "java $MAVEN_OPTS -cp 'target/classes:target/dependency/*' bank.Bank", bank)


@pytest.mark.needs_postgres
def test_the_node_guide(reader, address, bank):
    page = "docs/guides/node.md"
    pinned = json.loads((nodejs.PACKAGE / "package.json").read_text("utf-8"))["devDependencies"]
    names = ("drizzle-orm", "pg", "@types/pg", "@types/node", "typescript")
    reader.write("package.json", json.dumps({"dependencies": {name: pinned[name] for name in names}}))
    reader.run(code_with(page, "/path/to/dist"))
    reader.write("bank.mts", code_with(page, "new Tally(") + 'await pay("lilei", "hanmeimei", 100);\n')
    reader.run("node_modules/.bin/tsc --strict --skipLibCheck --module nodenext --target es2022 --types node bank.mts")
    reader.variables |= {"DATABASE_URL": bank.url, "TALLYMQ_SERVER": address}
    assert_transfers_once(reader, "node bank.mjs", bank)


@pytest.mark.needs_go
@pytest.mark.needs_postgres
def test_the_go_guide(reader, address, bank, tmp_path):
    page = "docs/guides/go.md"
    module = shutil.copytree(GO_LIBRARY, tmp_path / "module")
    reader.write("main.go", filled("main.go.in", page).replace("127.0.0.1:7070", address))
    install = code_with(page, "go mod edit").replace("/path/to/tallymq/clients/go", str(module))
    reader.run(f"go mod init example.com/bank\n{install}go build -o bank")
    reader.variables["DATABASE_URL"] = bank.url
    assert_transfers_once(reader, "./bank", bank)


def test_the_chart_renders_as_that_of_a_clone(reader):
    """There is no cluster to install it in."""
    install = code_with("docs/runbooks/kubernetes.md", "/path/to/dist/tallymq-chart")
    rendered = reader.run(f"{install.strip().replace('helm install', 'helm template')} --namespace mq")
    assert "kind: StatefulSet" in rendered
    assert rendered == output_of(helm_template(*install.split()[4:]))
