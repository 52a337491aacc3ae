"""The guest of the systemd, Docker and power tests, and the commands that they share."""

from pathlib import Path

from tests.deployment.files import runbook
from tests.hosts.disks import build_disk
from tests.hosts.product import BASE_IMAGE, build_dist, build_image, build_release
from tests.hosts.steps import build_step
from tests.support.releases import LATEST_RELEASE

HERE = Path(__file__).parent
PACKAGES = ("apparmor", "curl", "docker.io", "jq", "openssh-client", "openssh-server", "systemd-container")
PYTHON = "/opt/tallymq/bin/python"
CURL = "curl --silent --show-error --fail"

# Later versions of Compose need a newer engine than Debian 12 has.
FETCH_COMPOSE = 'micromamba create --yes --quiet --prefix "$OUT" --channel conda-forge docker-compose=2'

SETUP = r"""
printf '[global]\nno-index = true\nfind-links = /srv/wheels /srv/previous/wheels\n' >/etc/pip.conf
python3.14 -m venv /opt/previous
/opt/previous/bin/pip install "$(echo previous/dist/*.whl)[server]"
systemctl disable docker.service containerd.service ssh.service
mkdir -p /etc/docker
echo '{"dns": ["127.0.0.1"]}' >/etc/docker/daemon.json
"""


def installation():
    """Return the runbook's commands for a machine: those that install the programs, and those that set up the node."""
    lines = runbook("deployment", "Three machines", "console")
    first_of_node = next(number for number, line in enumerate(lines) if line.startswith("useradd"))
    return lines[:first_of_node], lines[first_of_node:]


def build_host():
    """Return a disk with the programs installed, the latest release in /opt/previous, and the image in /srv."""
    dist = build_dist()
    files = {
        # Debian 12 has no Python 3.14.
        "/usr/local": BASE_IMAGE / "usr/local",
        "/path/to/dist": dist / "dist",
        "/srv/wheels": dist / "wheels",
        "/srv/previous": build_release(LATEST_RELEASE),
        "/srv/image.tar": build_image(),
        "/usr/local/lib/docker/cli-plugins/docker-compose": build_step("compose", FETCH_COMPOSE) / "bin/docker-compose",
    }
    # pip would take many minutes in the emulator, so these commands of the runbook run in the chroot.
    programs, _ = installation()
    return build_disk("host", PACKAGES, files, "\n".join([SETUP, *programs]))


def install_unit(guest):
    """Install the unit on the guest itself, without settings, and do not start it."""
    _, node = installation()
    guest.run("\n".join(line for line in node if "node-1" not in line and not line.startswith("systemctl")))
    guest.run("mkdir /etc/tallymq")


def wait_until_serving(guest):
    guest.wait_until(f"{CURL} localhost:7072/health")


def publish(guest, topic, body):
    guest.wait_until(f"{CURL} -X PUT localhost:7072/v1/topics/{topic}")
    guest.run(f"{CURL} -d {body} localhost:7072/v1/topics/{topic}/messages")


def receive(guest, topic):
    """Return the body of a topic's first message."""
    url = f"localhost:7072/v1/topics/{topic}/groups/reader/receive?wait_ms=5000"
    return guest.wait_until(f"{CURL} -X POST '{url}' | jq --exit-status --raw-output '.messages[0].body'")
