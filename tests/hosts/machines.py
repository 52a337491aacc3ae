"""The machines of the deployment runbook, as containers in one guest. The guest itself is the operator's machine."""

import shlex

from tests.hosts.host import HERE, installation

PREPARE = r"""
ip link add machines up type bridge
ip address add 10.77.0.100/24 dev machines
for number in 1 2 3 4; do echo "10.77.0.$number mq$number.example.com mq$number" >>/etc/hosts; done
for number in 1 2 3; do echo "10.77.0.$number mq.example.com" >>/etc/hosts; done
install -d -m 700 ~root/.ssh
ssh-keygen -q -t ed25519 -N '' -f ~root/.ssh/id_ed25519
cp ~root/.ssh/id_ed25519.pub ~root/.ssh/authorized_keys
echo "*.example.com $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >~root/.ssh/known_hosts
# The default key exchange takes seconds in the emulator.
echo 'KexAlgorithms curve25519-sha256' >~root/.ssh/config
"""

ADD = r"""
ip netns add mq$number
ip link add mq$number up master machines type veth peer eth0 netns mq$number
ip -netns mq$number address add 10.77.0.$number/24 dev eth0
ip -netns mq$number link set eth0 up
ip -netns mq$number link set lo up
mkdir -p /machines/$number/{top,upper,work}
cd /machines/$number
mount --types overlay overlay --options lowerdir=/,upperdir=$PWD/upper,workdir=$PWD/work top
systemd-id128 new >top/etc/machine-id
echo mq$number >top/etc/hostname
systemctl --root top enable ssh.service
systemctl start machine@$number
"""


class Machines:
    """Node N runs on mqN.example.com, which the operator reaches with ssh."""

    def __init__(self, guest):
        self.guest = guest
        guest.copy_in(HERE / "machine@.service", "/etc/systemd/system/machine@.service")
        guest.run(PREPARE)

    def add(self, number, folder):
        """Boot a machine, and copy a node's folder to it."""
        self.guest.run(f"number={number}{ADD}")
        self.guest.run(f"scp -r {folder} root@mq{number}.example.com:")

    def install_node(self, number):
        """Run the runbook's commands, of which the last starts the node. Return their `CompletedProcess`."""
        _, node = installation()
        return self.attempt(number, "\n".join(node).replace("node-1", f"node-{number}"))

    def attempt(self, number, script):
        return self.guest.attempt(_over_ssh(number, script))

    def run(self, number, script):
        return self.guest.run(_over_ssh(number, script))

    def pid_of_node(self, number):
        return self.run(number, "systemctl show --value --property MainPID tallymqd")


def _over_ssh(number, script):
    strict = f"set -euo pipefail\n{script}"
    return f"ssh -n root@mq{number}.example.com {shlex.quote(strict)}"
