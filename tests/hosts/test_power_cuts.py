"""A node under systemd loses no acknowledged message when its machine and its drive lose power."""

import random
from contextlib import contextmanager

import pytest

from tests.hosts.drive import Drive
from tests.hosts.guest import POLL_S, TIMEOUT_S, Guest
from tests.hosts.host import HERE, PYTHON, install_unit, wait_until_serving
from tests.support.seeds import SAMPLE_SEED
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.soak, pytest.mark.needs_qemu]

CUTS = 2
# Small segments and frequent flushes of the store, so that each run has both.
SETTINGS = 'segment_bytes = "1MiB"\nflush_interval_ms = "2s"\n'
PORT = "/dev/virtio-ports/acknowledged"


@contextmanager
def node_on(drive, disk, folder):
    """Boot a new guest, with the node's data on the drive. What it writes to PORT reaches a file at once."""
    port = ["-chardev", f"file,id=port,path={folder}/port", "-device", "virtserialport,chardev=port,name=acknowledged"]
    with Guest(disk, folder, qemu_options=[*drive.power_on(), *port]) as guest:
        install_unit(guest)
        guest.write("/etc/tallymq/node.toml", SETTINGS)
        guest.copy_in(HERE / "messages_program.py", "/srv/messages.py")
        guest.run("mount --mkdir /dev/vdb /var/lib/tallymq; systemctl start tallymqd")
        wait_until_serving(guest)
        yield guest


def publish_until_the_cut(guest, prefix, count):
    """Cut the power once `count` messages are acknowledged. Return the names of all that were."""

    def names():
        return (guest.folder / "port").read_text().split("\n")[:-1]

    guest.start(f"{PYTHON} messages.py publish {prefix} >{PORT}")
    wait_for(f"{count} acknowledgements", lambda: len(names()) >= count, TIMEOUT_S, POLL_S)
    guest.cut_power()
    return set(names())


def test_no_acknowledged_message_is_lost(host_disk, tmp_path):
    chance = random.Random(SAMPLE_SEED)
    drive = Drive(tmp_path)
    acknowledged = set()
    for cut in range(CUTS):
        with node_on(drive, host_disk, tmp_path) as guest:
            acknowledged |= publish_until_the_cut(guest, f"cut{cut}", chance.randrange(300, 600))
        drive.lose_cache(chance)
    with node_on(drive, host_disk, tmp_path) as guest:
        found = set(guest.run(f"{PYTHON} messages.py read").split())
    print(f"{len(acknowledged)} messages were acknowledged, and {len(found)} found")
    assert acknowledged - found == set()
