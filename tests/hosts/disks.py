"""Builds the disk of a Debian 12 guest. Packages are installed in a chroot, which is far quicker than the emulator."""

from pathlib import Path

from tests.hosts.steps import build_step

# Tests control the guest through QEMU's guest agent.
BASE_PACKAGES = ("linux-image-cloud-amd64", "systemd-sysv", "udev", "dbus", "qemu-guest-agent", "iproute2", "procps")

# With MODULES=list, the initial RAM disk has only the drivers that mount the root, and is quick to unpack.
INSTALL_DEBIAN = r"""
mmdebstrap --mode=root --variant=apt --include="$*" --dpkgopt=force-unsafe-io \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --setup-hook='mkdir -p "$1"/etc/initramfs-tools/conf.d "$1"/usr/share/initramfs-tools/modules.d' \
    --setup-hook='echo MODULES=list >"$1"/etc/initramfs-tools/conf.d/modules' \
    --setup-hook='printf "%s\n" virtio_pci virtio_blk ext4 >"$1"/usr/share/initramfs-tools/modules.d/root' \
    bookworm "$OUT"
"""

MAKE_DISK = r"""
root=$OUT/root
cp -a "$1" "$root"
setup=$2
shift 2
while (($#)); do
    mkdir -p "$root$(dirname "$1")"
    cp -RT "$2" "$root$1"
    shift 2
done
echo guest >"$root/etc/hostname"
echo '127.0.0.1 localhost guest' >"$root/etc/hosts"
echo 'nameserver 127.0.0.1' >"$root/etc/resolv.conf"
mount --types proc proc "$root/proc"
unshare --net chroot "$root" env --ignore-environment PATH=/usr/local/bin:/usr/sbin:/usr/bin \
    bash -euxo pipefail -c "systemctl mask {serial-,}getty@.service timers.target; cd /srv; $setup"
umount "$root/proc"
cp "$root"/boot/vmlinuz-* "$OUT/kernel"
cp "$root"/boot/initrd.img-* "$OUT/initrd"
mke2fs -q -t ext4 -E lazy_itable_init=0 -d "$root" "$OUT/disk.raw" 16G
rm -r "$root"
"""


def install_debian(name, packages):
    """Return the root folder of a Debian with these packages."""
    return build_step(f"{name}-debian", INSTALL_DEBIAN, *sorted({*BASE_PACKAGES, *packages}))


def build_disk(name, packages, files, setup=""):
    """Return a folder with a kernel and a disk, from which a `Guest` boots.

    `files` maps absolute paths in the guest to files or folders of this machine. `setup` is a bash script that then
    runs in /srv of the chroot, without a network.
    """
    debian = install_debian(name, packages)
    pairs = [path for pair in files.items() for path in pair]
    return build_step(f"{name}-disk", MAKE_DISK, debian, setup, *pairs, inputs=map(Path, files.values()))
