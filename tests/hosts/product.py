"""Builds what a user installs: the wheel, the sdist and the image of this checkout, and the wheel of a release."""

import sys

from tests.hosts.steps import build_step
from tests.support.paths import ROOT


def _listed(file, prefix):
    lines = (ROOT / file).read_text().splitlines()
    return [name for line in lines if line.startswith(prefix) for name in line.removeprefix(prefix).split()]


IMAGE_SOURCES = (".dockerignore", "packaging/docker/Dockerfile", *_listed(".dockerignore", "!"))
SDIST_SOURCES = sorted({"MANIFEST.in", *_listed("MANIFEST.in", "include "), *IMAGE_SOURCES})
# The Makefile builds this stand-in for the Dockerfile's base image.
BASE_IMAGE = ROOT / "build/base-image"

# buildah needs no daemon, and in a chroot it changes no cgroup.
MAKE_IMAGE = r"""
base=$1
dockerfile=packaging/docker/Dockerfile
export BUILDAH_ISOLATION=chroot
mkdir "$OUT/storage"
mount --types tmpfs tmpfs "$OUT/storage"
buildah=(unshare --net buildah --root "$OUT/storage/root" --runroot "$OUT/storage/run" --storage-driver vfs)
container=$("${buildah[@]}" from scratch)
# The guest is slow to unpack an image, so this leaves out what no container reads.
tar --create --directory "$base" --exclude='*.a' --exclude=./{wheels,var/cache/apt,var/lib/apt/lists} \
    --exclude=./usr/local/{conda-meta,include,share} --exclude=./usr/share/{doc,locale,man} . \
    | tar --extract --directory "$("${buildah[@]}" mount "$container")"
"${buildah[@]}" config --env PATH=/usr/local/bin:/usr/sbin:/usr/bin "$container"
"${buildah[@]}" commit --quiet --rm --format docker "$container" "$(awk '/^FROM/ { print $2; exit }' $dockerfile)"
"${buildah[@]}" build --pull-never --format docker --volume "$base/wheels:/wheels:ro" --file $dockerfile --tag tallymq .
"${buildah[@]}" push --quiet tallymq "docker-archive:$OUT/image.tar:tallymq:latest"
"""

BUILD_SOURCE = r"""
"$python" -m build --outdir "$OUT/dist" "$OUT/source"
"$python" -m pip download --dest "$OUT/wheels" \
    --constraint "$OUT/source/constraints.txt" "$(echo "$OUT"/dist/*.whl)[server]"
rm -r "$OUT/source" "$OUT"/wheels/tallymq-*
"""
FROM_CHECKOUT = r"""
python=$1
tar --create --exclude=__pycache__ "${@:2}" | tar --extract --one-top-level="$OUT/source"
"""
FROM_COMMIT = r"""
python=$1
git archive "$2" | tar --extract --one-top-level="$OUT/source"
"""


def build_image():
    """Return an archive of the image tallymq:latest. It needs `make build/base-image/etc/pip.conf`."""
    base = [ROOT / "tests/deployment/base_image.sh", BASE_IMAGE / "wheels", BASE_IMAGE / "usr/local/conda-meta"]
    sources = [ROOT / name for name in IMAGE_SOURCES]
    return build_step("image", MAKE_IMAGE, BASE_IMAGE, inputs=[*base, *sources]) / "image.tar"


def build_dist():
    """Return a folder with the wheel and the sdist in `dist`, and their dependencies in `wheels`."""
    sources = [ROOT / name for name in SDIST_SOURCES]
    return build_step("dist", FROM_CHECKOUT + BUILD_SOURCE, sys.executable, *SDIST_SOURCES, inputs=sources)


def build_release(commit):
    """Like `build_dist`, for a released commit."""
    return build_step("release", FROM_COMMIT + BUILD_SOURCE, sys.executable, commit)
