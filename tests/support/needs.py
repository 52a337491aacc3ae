"""What each `needs_...` mark asks for, and whether this machine has it."""

import functools
import importlib.util
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping
from pathlib import Path

from tests.support import newest
from tests.support.paths import AGENTS_FOLDER, OLDEST_DRIVERS, ROOT
from tests.support.real_root import root_is_missing
from tests.support.releases import RELEASES

# Debian keeps servers out of the PATH of ordinary users.
SERVER_FOLDERS = ("/usr/sbin", "/usr/local/go/bin")


def find_program(name: str) -> str | None:
    """Return the path of a program, or None if it is not installed."""
    path = os.pathsep.join((os.environ.get("PATH", os.defpath), *SERVER_FOLDERS))
    return shutil.which(name, path=path)


def missing_program(name: str) -> str | None:
    """Return the reason to skip a test that needs this program, or None if it is installed."""
    return None if find_program(name) else f"needs {name}"


def missing_tun() -> str | None:
    """Check for the TUN device, which a container may lack or forbid."""
    try:
        os.close(os.open("/dev/net/tun", os.O_RDWR))
    except OSError:
        return "needs /dev/net/tun"
    return None


def missing_postgres() -> str | None:
    """Check for PostgreSQL, which Debian installs in a versioned folder."""
    found = any(Path("/usr/lib/postgresql").glob("*/bin/initdb")) or find_program("initdb")
    return None if found else "needs PostgreSQL"


def missing_mysql() -> str | None:
    """Check for the MySQL of either part of the soak."""
    return None if newest.IS_ON or (ROOT / "build/mysql/bin/mysqld").exists() else "needs `make soak PARTS=mysql`"


def missing_go() -> str | None:
    """Check for a Go that accepts the library's go.mod."""
    go = find_program("go")
    if go is None:
        return "needs go"
    library = ROOT / "clients" / "go"
    ran = subprocess.run([go, "list", "-m"], cwd=library, capture_output=True, text=True, timeout=600, check=False)
    return None if ran.returncode == 0 else f"needs a Go that takes clients/go/go.mod: {ran.stderr.strip()!r}"


def missing_rclone() -> str | None:
    """Check for an rclone that serves S3, which Debian 12's does not."""
    rclone = shutil.which("rclone")
    found = rclone and b" s3 " in subprocess.run([rclone, "serve", "--help"], capture_output=True, check=False).stdout
    return None if found else "needs rclone 1.65 or later"


def missing_packaging() -> str | None:
    """Check for a Kubernetes API server."""
    found = (ROOT / "build/kubernetes/bin/kube-apiserver").exists()
    return None if found else "needs `make soak PARTS=packaging`"


def missing_qemu() -> str | None:
    """Check for the emulator, the tools that build its guest, and a base image."""
    programs = ("qemu-system-x86_64", "qemu-img", "mmdebstrap", "mke2fs", "buildah")
    found = all(map(find_program, programs)) and (ROOT / "build/base-image/etc/pip.conf").exists()
    return root_is_missing() if found else "needs `make soak PARTS=hosts`"


def missing_fork() -> str | None:
    """Check for os.fork."""
    return None if hasattr(os, "fork") else "needs an operating system that forks"


def missing_release() -> str | None:
    """Check for the released commits, which a shallow clone or a source archive lacks."""
    git = find_program("git")
    command = [git, "show", "--no-patch", *RELEASES, "--"]
    found = git and subprocess.run(command, cwd=ROOT, capture_output=True, check=False).returncode == 0
    return None if found else f"needs the commits {', '.join(RELEASES)} in the git history"


# The only marks that may skip a test. pyproject.toml registers each.
NEEDS: Mapping[str, Callable[[], str | None]] = {
    "needs_postgres": missing_postgres,
    "needs_mariadb": lambda: missing_program("mariadbd"),
    "needs_mysql": missing_mysql,
    "needs_newest": lambda: None if newest.IS_ON else "needs `make soak PARTS=newest`",
    "needs_newest_python": lambda: None if newest.PYTHON.exists() else "needs `python -m tests.newest --client`",
    "needs_eatmydata": lambda: missing_program("eatmydata"),
    "needs_buf": lambda: missing_program("buf") or missing_program("protoc"),
    "needs_go": missing_go,
    "needs_node": lambda: missing_program("node"),
    "needs_npm": lambda: missing_program("npm"),
    "needs_java": lambda: missing_program("javac") or missing_program("mvn"),
    "needs_haproxy": lambda: missing_program("haproxy"),
    "needs_nginx": lambda: missing_program("nginx"),
    "needs_rclone": missing_rclone,
    "needs_nft": lambda: missing_program("nft"),
    "needs_tun": missing_tun,
    "needs_mosquitto": lambda: missing_program("mosquitto_pub"),
    "needs_strace": lambda: missing_program("strace"),
    "needs_valgrind": lambda: missing_program("valgrind"),
    "needs_faketime": lambda: missing_program("faketime"),
    "needs_systemd": lambda: missing_program("systemd-analyze"),
    "needs_bubblewrap": lambda: missing_program("bwrap"),
    "needs_compose": lambda: missing_program("docker-compose"),
    "needs_actionlint": lambda: missing_program("actionlint"),
    "needs_helm": lambda: missing_program("helm"),
    "needs_packaging": missing_packaging,
    "needs_qemu": missing_qemu,
    "needs_pgbouncer": lambda: missing_program("pgbouncer"),
    "needs_chromium": lambda: missing_program("chromium"),
    "needs_curl": lambda: missing_program("curl") or missing_program("jq"),
    "needs_promtool": lambda: missing_program("promtool"),
    "needs_mysqlclient": lambda: None if importlib.util.find_spec("MySQLdb") else "needs `make mysqlclient`",
    "needs_oldest_drivers": lambda: None if OLDEST_DRIVERS.exists() else "needs `make oldest-drivers`",
    "needs_agents": lambda: None if AGENTS_FOLDER.exists() else "needs `make agents`",
    "needs_release": missing_release,
    "needs_root": root_is_missing,
    "needs_fork": missing_fork,
    "needs_linux": lambda: None if sys.platform == "linux" else "needs Linux",
}


@functools.cache
def missing(mark: str) -> str | None:
    """Return the reason to skip the tests with this `needs_...` mark, or None."""
    return NEEDS[mark]()
