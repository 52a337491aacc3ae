"""Fetches Kubernetes, and builds the disk of its one node."""

from pathlib import Path

from tests.hosts.disks import build_disk
from tests.hosts.steps import build_step

FOLDER_IN_GUEST = "/opt/kubernetes"
DEBIAN_PACKAGES = ("apparmor", "catatonit", "containerd", "containernetworking-plugins", "iptables", "runc")
# A later kubelet may need a later containerd than the 1.6 of Debian 12.
CONDA_PACKAGES = (
    "kubernetes-client=1.34",
    "kubernetes-node=1.34",
    "kubernetes-server=1.34",
    "kubernetes-helm=4",
    "coredns",
    "etcd",
)
GUEST_PROGRAMS = ("coredns", "kube-controller-manager", "kube-proxy", "kubelet")


def fetch_programs():
    """Return the folder with the programs of Kubernetes, and Helm."""
    script = 'micromamba create -y -q -p "$OUT/conda" -c conda-forge "$@"'
    return build_step("kubernetes-programs", script, *CONDA_PACKAGES) / "conda/bin"


def build_node_disk(programs, image):
    files = {
        FOLDER_IN_GUEST: Path(__file__).with_name("guest"),
        f"{FOLDER_IN_GUEST}/image.tar": image,
        **{f"/usr/local/bin/{name}": programs / name for name in GUEST_PROGRAMS},
    }
    return build_disk("kubernetes", DEBIAN_PACKAGES, files, setup=f"{FOLDER_IN_GUEST}/setup.sh")
