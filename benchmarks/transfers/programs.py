"""Builds each library's sender and receiver, from this tree or with the library of an earlier commit.

`python -m benchmarks.transfers.programs [COMMIT]` builds them ahead of a measurement.
"""

import argparse
import shutil
import subprocess
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from benchmarks.commits import export_with_load
from benchmarks.compiled import BUILD, HERE, build_go, copy_generator
from benchmarks.measure import module
from benchmarks.transfers.job import Job
from benchmarks.transfers.sender import GO_WORKERS
from tests.compatibility.releases import python_environment
from tests.support import nodejs, toolchains
from tests.support.paths import ROOT
from tests.support.programs import program_path

PYTHON = "Python"
GO = "Go"
JAVA = "Java"
NODE = "Node.js"
STARTER = "RocketMQ's starter"
LIBRARIES = {"python": PYTHON, "go": GO, "java": JAVA, "node": NODE}
"""The libraries, by their names on the command line."""
WARM_UP_SHARES = {PYTHON: 1 / 20, GO: 1 / 20, NODE: 1 / 6, JAVA: 1.0, STARTER: 1.0}
"""The warm-up that each runtime gets, as a share of a JVM's."""
JAVA_SOURCES = HERE / "java/src/main/java/bank"
SPARE_CONNECTIONS = 2
"""What a pool has for the library's own work."""


@dataclass(frozen=True)
class Program:
    """How to start a sender or a receiver."""

    command: list[str]
    first_line: str = ""
    environment: Mapping[str, str] | None = field(default=None, repr=False)
    reports_start: bool = False
    """Whether it prints a line once it has started."""


def resolve_commit(name: str) -> str:
    """Return a commit's abbreviated hash. It is the type of an argument."""
    command = ["git", "rev-parse", "--short=8", "--verify", "--end-of-options", f"{name}^{{commit}}"]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if ran.returncode:
        raise argparse.ArgumentTypeError(f"this repository has no commit {name}")
    return ran.stdout.strip()


def is_stale(stamp: Path, sources: Iterable[Path]) -> bool:
    return not stamp.exists() or any(path.stat().st_mtime > stamp.stat().st_mtime for path in sources)


class Programs:
    """The senders and receivers of this tree, with the libraries of `commit` if that is given."""

    def __init__(self, commit: str = "") -> None:
        self._commit = commit
        self._output = BUILD / commit
        self._root = self._output / "tree" if commit else ROOT
        self._output.mkdir(parents=True, exist_ok=True)
        if commit and not (exported := self._output / "exported").exists():
            shutil.rmtree(self._root, ignore_errors=True)
            export_with_load(commit, self._root)
            exported.touch()

    def build(self) -> None:
        """Build for all libraries now, instead of at their first use."""
        self.build_go()
        self._build_java()
        self._build_node()

    def build_go(self) -> Path:
        """Build the load generator in Go, and return its path."""
        source = copy_generator(self._root) if self._commit else HERE / "library/load"
        return build_go(str(source), self._output)

    def python_environment(self) -> dict[str, str]:
        """Return the environment in which a Python program imports these nodes and this SDK."""
        return python_environment({"PYTHONPATH": str(self._root / "site")} if self._commit else {})

    def pair(self, library: str, job: Job, *, is_ordered: bool) -> tuple[Program, Program]:
        """Return a library's sender and receiver. The job's topic is key-ordered if `is_ordered`."""
        if library == JAVA:
            return self.java(job, "bank.Load", is_ordered=is_ordered)
        return {PYTHON: self._python, GO: self._go, NODE: self._node}[library](job)

    def java(self, job: Job, main: str, *, is_ordered: bool) -> tuple[Program, Program]:
        """Return examples/java as the sender with this main class, and as the receiver."""
        both = [f"--tallymq.nodes={addresses(job)}", f"--bank.topic={job.topic}"]
        if not is_ordered:
            # This replaces the example's list, which declares its topic as key-ordered.
            both.append(f"--tallymq.topics[0].name={job.topic}")
        sending = [*both, f"--tallymq.service={job.topic}-send", f"--tallymq.mode={job.shape.mode}"]
        receiving = [*both, f"--tallymq.service={job.topic}-receive", "--spring.profiles.active=receive"]
        return spring_pair(self._build_java(), main, job, sending, receiving)

    def starter(self, job: Job, name_servers: Iterable[str]) -> tuple[Program, Program]:
        """Return examples/spring, called without HTTP. Its topic is always `transfers`."""
        example = toolchains.compile_maven(toolchains.EXAMPLES / "spring")
        class_path = compile_java(self._output / "starter", example, [JAVA_SOURCES / "Load.java"])
        both = [f"--rocketmq.name-server={';'.join(name_servers)}", "--spring.main.web-application-type=none"]
        sending = [*both, "--rocketmq.consumer.listeners.bank-b.transfers=false"]
        receiving = [*both, "--rocketmq.producer.group=unused"]
        return spring_pair(class_path, "bank.Load", job, sending, receiving)

    def _python(self, job: Job) -> tuple[Program, Program]:
        environment = self.python_environment()
        return (
            Program(module("benchmarks.transfers.callers"), job.line, environment),
            Program(module("benchmarks.transfers.receiver"), job.line, environment),
        )

    def _go(self, job: Job) -> tuple[Program, Program]:
        command = [str(self.build_go()), f"-address={addresses(job)}", f"-topic={job.topic}"]
        sending = "enqueue" if job.shape.mode == "relay" else "debit"
        return (
            Program([*command, f"-database={job.source}", f"-in-flight={job.shape.callers}", sending]),
            Program([*command, f"-database={job.target}", f"-in-flight={GO_WORKERS}", "credit"]),
        )

    def _node(self, job: Job) -> tuple[Program, Program]:
        command = self._build_node()
        pool_size = str(job.shape.callers + SPARE_CONNECTIONS)
        sending = ["send", addresses(job), job.topic, job.source, pool_size, job.shape.mode]
        return (
            Program([*command, *sending], reports_start=True),
            Program([*command, "receive", addresses(job), job.topic, job.target, pool_size], reports_start=True),
        )

    def _build_java(self) -> str:
        """Return the class path. Maven installs nothing, because its local repository holds only one build."""
        project = self._root / "benchmarks/java"
        example = self._root / "examples/java"
        stamp = self._output / "java.done"
        patterns = (
            "examples/java/src/**/*",
            "clients/java/*/src/main/**/*",
            "clients/java/**/pom.xml",
            "proto/*.proto",
            "clients/go/internal/tables/schema/*",
        )
        if is_stale(stamp, (path for pattern in patterns for path in self._root.glob(pattern))):
            if self._commit:
                shutil.copy(HERE / "java/pom.xml", project)
            options = ("--batch-mode", "--quiet", "-Dmaven.test.skip", "-Dmdep.overWriteReleases")
            with toolchains.exclusive("java"):
                toolchains.run(project, "mvn", *options, "package", MAVEN_OPTS=" ".join(toolchains.QUICK_JVM))
                # A copy, because the tests fill the example's folder with whichever library is installed.
                shutil.rmtree(self._output / "example", ignore_errors=True)
                shutil.copytree(example / "target", self._output / "example/target")
            stamp.touch()
        class_path = toolchains.class_path(self._output / "example")
        return compile_java(self._output / "java", class_path, list(JAVA_SOURCES.glob("*.java")))

    def _build_node(self) -> list[str]:
        node, program = nodejs.program("load")
        if not self._commit:
            return [node, program]
        package = self._root / "clients/node"
        if not (stamp := self._output / "node.done").exists():
            # The commit may need a package that this tree has dropped.
            toolchains.install_npm(package)
            toolchains.run(package, "npm", "run", "build")
            stamp.touch()
        # A program imports the package that it lies in.
        return [node, str(shutil.copy(program, package))]


def addresses(job: Job) -> str:
    return job.url.removeprefix("tally://")


def compile_java(classes: Path, class_path: str, sources: list[Path]) -> str:
    """Compile into `classes` if a source has changed, and return the class path with that folder."""
    if is_stale(classes / "bank/Load.class", sources):
        toolchains.run(HERE, "javac", "-proc:none", "-cp", class_path, "-d", str(classes), *map(str, sources))
    return f"{classes}:{class_path}"


def spring_pair(
    class_path: str, main: str, job: Job, sending: list[str], receiving: list[str]
) -> tuple[Program, Program]:
    """Return an example in Spring as the sender and as the receiver, each with its own arguments."""
    # RocketMQ's client writes its logs into the home folder.
    java = [program_path("java"), "-Xmx256m", f"-Duser.home={BUILD}", "-cp", class_path, main]
    command = [*java, "--logging.level.root=error", "--spring.main.banner-mode=off"]
    pool = f"--spring.datasource.hikari.maximum-pool-size={job.shape.callers + SPARE_CONNECTIONS}"
    return (
        Program([*command, jdbc_argument(job.source), pool, *sending], reports_start=True),
        Program([*command, jdbc_argument(job.target), *receiving], reports_start=True),
    )


def jdbc_argument(database: str) -> str:
    url = urlsplit(database)
    # The examples' account ids are strings.
    query = f"user={url.username}&stringtype=unspecified"
    return f"--JDBC_URL=jdbc:postgresql://{url.hostname}:{url.port}{url.path}?{query}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit", nargs="?", type=resolve_commit, help="build with this commit's libraries")
    Programs(parser.parse_args().commit or "").build()


if __name__ == "__main__":
    main()
