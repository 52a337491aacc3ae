"""Real database servers as child processes in temporary folders, which tests can kill and restart."""

import fcntl
import os
import pwd
import shutil
import subprocess
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from pathlib import Path

import psycopg
import pymysql

from tests.support import newest
from tests.support.paths import ROOT
from tests.support.ports import free_port
from tests.support.waiting import wait_for

READY_S = 120.0
SETUP_S = 300.0
TEMPLATES = Path(__file__).resolve().parents[2] / "build" / "database-templates"
SMALL_REDO_LOG = "--innodb-log-file-size=16M"


def owner(name: str) -> str | None:
    """Return the user to run a server as, since servers refuse to run as root. None means the current user."""
    if os.geteuid() != 0:
        return None
    try:
        return pwd.getpwnam(name).pw_name
    except KeyError:
        return "nobody"


class Server(ABC):
    """A database server on loopback, in a temporary folder that is removed on exit."""

    user_name = ""

    def __init__(self) -> None:
        self.port = free_port()
        self._user = owner(self.user_name)
        self.folder = Path(tempfile.mkdtemp(prefix=f"tallymq-{self.user_name}-"))
        if self._user is not None:
            shutil.chown(self.folder, self._user)
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Server:
        try:
            self.set_up()
            self.start()
            self.wait_ready()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        shutil.rmtree(self.folder, ignore_errors=True)

    @property
    def pid(self) -> int:
        """The process id of the running server."""
        assert self._process is not None
        return self._process.pid

    @abstractmethod
    def set_up(self) -> None:
        """Makes an empty database."""

    @abstractmethod
    def command(self) -> list[str]:
        """Return the command that starts the server."""

    @abstractmethod
    def is_ready(self) -> bool:
        """Return whether the server accepts queries."""

    def copy_template(self, program: str, install: Callable[[], None]) -> None:
        """Copy the data folder from a template under build/. The first server of a version installs and saves it."""
        TEMPLATES.mkdir(parents=True, exist_ok=True)
        version = Path(shutil.which(program) or program).stat().st_mtime_ns
        template = TEMPLATES / f"{self.user_name}-{os.geteuid()}-{version}"
        with template.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if template.exists():
                subprocess.run(["cp", "-a", template, self.folder / "data"], check=True)
                return
            install()
            unfinished = template.with_suffix(".new")
            shutil.rmtree(unfinished, ignore_errors=True)
            subprocess.run(["cp", "-a", self.folder / "data", unfinished], check=True)
            unfinished.rename(template)

    def _environment(self) -> dict[str, str]:
        """The environment of a server: its temporary files go into its own folder."""
        return {**os.environ, "TMPDIR": str(self.folder)}

    def run(self, command: Sequence[str]) -> None:
        """Run a program as the server's user. Raises RuntimeError with its output if it fails."""
        ran = subprocess.run(
            command,
            user=self._user,
            cwd=self.folder,
            env=self._environment(),
            capture_output=True,
            text=True,
            timeout=SETUP_S,
            check=False,
        )
        if ran.returncode != 0:
            # Include the exit code: a program killed by a signal has a negative code and may print nothing.
            said = ran.stdout[-2000:] + ran.stderr[-2000:]
            raise RuntimeError(f"{command[0]} ended with {ran.returncode}: {said}")

    def start(self) -> None:
        """Start the server without waiting for it."""
        with (self.folder / "log.txt").open("ab") as log:
            self._process = subprocess.Popen(
                self.command(),
                user=self._user,
                cwd=self.folder,
                env=self._environment(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def wait_ready(self) -> None:
        """Wait until the server accepts queries. On failure, attach the end of its log to the exception."""
        try:
            wait_for(f"{self.user_name} ready", self.is_ready, READY_S)
        except (TimeoutError, RuntimeError) as error:
            error.add_note((self.folder / "log.txt").read_text(errors="replace")[-4000:])
            raise

    def kill(self) -> None:
        """Kill the server with SIGKILL."""
        if self._process is not None and self._process.poll() is None:
            self._process.kill()
            self._process.wait()


class Postgres(Server):
    """PostgreSQL, with fsync on."""

    user_name = "postgres"

    def __exit__(self, *_: object) -> None:
        self.kill()
        # A killed server leaves its System V segment. Line 7 of its lock file has the segment's key and id.
        lock = self.folder / "data" / "postmaster.pid"
        for line in lock.read_text(encoding="utf-8").splitlines()[6:7] if lock.exists() else ():
            subprocess.run(["ipcrm", "--shmem-id", *line.split()[1:]], capture_output=True, check=False)
        super().__exit__()

    @property
    def url(self) -> str:
        """The connection URL for psycopg."""
        return f"postgresql://bank@127.0.0.1:{self.port}/postgres?connect_timeout=5"

    def program(self, name: str) -> str:
        """The newest PostgreSQL that Debian installed, or the one in the path."""
        if newest.IS_ON:
            return str(newest.prefix("postgresql") / "bin" / name)
        found = sorted(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"))
        return str(found[-1]) if found else name

    def set_up(self) -> None:
        """Makes an empty database."""
        self.copy_template(self.program("postgres"), self._install)

    def _install(self) -> None:
        options = ["-U", "bank", "--auth=trust", "-E", "UTF8", "--locale=C", "--no-sync"]
        self.run([self.program("initdb"), "-D", str(self.folder / "data"), *options])

    def command(self) -> list[str]:
        """Return the command that starts the server."""
        places = ["-D", str(self.folder / "data"), "-h", "127.0.0.1", "-p", str(self.port), "-k", str(self.folder)]
        # Unlike files in /dev/shm, these go with the folder.
        places += ["-c", "dynamic_shared_memory_type=mmap"]
        # A killed server leaves children that hold the old shared memory for a moment; the new one must not wait on it.
        return [self.program("postgres"), *places, "-c", "max_connections=200", "-c", "restart_after_crash=off"]

    def connect(self) -> psycopg.Connection[tuple[object, ...]]:
        """Open an autocommit connection."""
        return psycopg.connect(self.url, autocommit=True)

    def is_ready(self) -> bool:
        """Return whether the server accepts queries. Restart it if a killed server's children made it exit."""
        if self._process is not None and self._process.poll() is not None:
            self.start()
        try:
            with self.connect() as connection:
                connection.execute("SELECT 1")
        except psycopg.Error:
            return False
        return True


class MariaDb(Server):
    """MariaDB, with fsync on."""

    user_name = "mysql"

    def __init__(self, *options: str) -> None:
        super().__init__()
        self._options = options

    def program(self, name: str) -> str:
        """Find a program on the path or in Debian's locations."""
        return shutil.which(name, path=os.environ.get("PATH", "") + ":/usr/sbin:/usr/bin") or name

    def set_up(self) -> None:
        """Makes an empty database."""
        self.copy_template(self.program("mariadbd"), self._install)

    def _install(self) -> None:
        script = self.folder / "bank.sql"
        script.write_text("CREATE DATABASE bank;\n")
        options = ["--no-defaults", f"--datadir={self.folder / 'data'}", "--skip-test-db", f"--extra-file={script}"]
        options += ["--auth-root-authentication-method=normal", SMALL_REDO_LOG]
        self.run([self.program("mariadb-install-db"), *options])

    def command(self) -> list[str]:
        """Return the command that starts the server."""
        places = [f"--datadir={self.folder / 'data'}", f"--socket={self.folder / 'socket'}", f"--port={self.port}"]
        places += [f"--pid-file={self.folder / 'pid'}", "--bind-address=127.0.0.1"]
        options = ["--max-connections=200", "--skip-log-bin", SMALL_REDO_LOG, *self._options]
        return [self.program("mariadbd"), "--no-defaults", *places, *options]

    def connect(self) -> pymysql.Connection[pymysql.cursors.Cursor]:
        """Open an autocommit connection."""
        place = {"host": "127.0.0.1", "port": self.port, "user": "root", "database": "bank"}
        # With TLS, PyMySQL would load the system's certificates for each connection.
        return pymysql.connect(**place, autocommit=True, connect_timeout=5, ssl_disabled=True)

    def is_ready(self) -> bool:
        """Return whether the server accepts queries. Raises RuntimeError if it has exited."""
        if self._process is not None and self._process.poll() is not None:
            raise RuntimeError(f"mariadbd ended with {self._process.returncode}")
        try:
            with self.connect() as connection, connection.cursor() as cursor:
                cursor.execute("SELECT 1")
        except pymysql.Error, OSError:
            return False
        return True


class MySql(MariaDb):
    """The MySQL that `make soak PARTS=mysql` installs, or the newest."""

    PROGRAM = (newest.prefix("mysql-server") if newest.IS_ON else ROOT / "build/mysql") / "bin/mysqld"

    def __init__(self, *options):
        super().__init__(*options)
        # It can run as root, and another user may not reach the build folder.
        self._user = None

    def set_up(self):
        self.copy_template(str(self.PROGRAM), self._install)
        # Each server needs a UUID of its own.
        (self.folder / "data" / "auto.cnf").unlink()

    def _install(self):
        script = self.folder / "bank.sql"
        script.write_text("CREATE DATABASE bank;\n")
        self.run([*self._common(), "--initialize-insecure", f"--init-file={script}"])

    def _common(self):
        options = [f"--datadir={self.folder / 'data'}", "--innodb-redo-log-capacity=16M", "--mysqlx=OFF"]
        return [str(self.PROGRAM), "--no-defaults", *options, *["--user=root"] * (os.geteuid() == 0)]

    def command(self):
        places = [f"--socket={self.folder / 'socket'}", f"--port={self.port}", "--bind-address=127.0.0.1"]
        return [*self._common(), *places, *self._options]


class PgBouncer(Server):
    """PgBouncer in transaction mode, with a single connection to a PostgreSQL server."""

    user_name = "postgres"

    def __init__(self, postgres: Postgres) -> None:
        super().__init__()
        self._postgres = postgres

    def set_up(self) -> None:
        """Writes its configuration."""
        (self.folder / "pgbouncer.ini").write_text(
            f"[databases]\npostgres = host=127.0.0.1 port={self._postgres.port} user=bank\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {self.port}\nunix_socket_dir =\n"
            "auth_type = any\npool_mode = transaction\ndefault_pool_size = 1\n"
        )

    def command(self) -> list[str]:
        """Return the command that starts PgBouncer."""
        return [shutil.which("pgbouncer") or "/usr/sbin/pgbouncer", str(self.folder / "pgbouncer.ini")]

    def is_ready(self) -> bool:
        """True if it accepts a client."""
        try:
            psycopg.connect(f"postgresql://bank@127.0.0.1:{self.port}/postgres?connect_timeout=5").close()
        except psycopg.Error:
            return False
        return True
