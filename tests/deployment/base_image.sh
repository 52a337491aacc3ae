#!/usr/bin/env bash
# Fills the folder $1 with a stand-in for the Dockerfile's base image, so that a build needs no registry and no network:
# Debian 12, conda-forge's Python 3.14, and the wheels that the image installs. Run it as root from the project's root.
set -euo pipefail
mkdir -p "$1"
root=$(realpath "$1")
# In a mount namespace, so that an interrupted run leaves no /proc mounted in the folder.
unshare --mount debootstrap --variant=minbase --include=ca-certificates,netbase,tzdata bookworm "$root" >/dev/null
micromamba create -y -q -p "$root/python" -c conda-forge 'python=3.14.*=*_cp314' pip
extras=$(sed -n 's/^ARG EXTRAS=//p' packaging/docker/Dockerfile)
PYTHONSAFEPATH='' "$root/python/bin/python" -m pip download -q -d "$root/wheels" -c constraints.txt ".[$extras]" setuptools
rm -r "${root:?}/usr/local"
mv "$root/python" "$root/usr/local"
# The real base image has no bytecode either.
find "$root/usr/local" -name __pycache__ -prune -exec rm -r {} +
printf '[global]\nno-index = true\nfind-links = /wheels\n' >"$root/etc/pip.conf"
