"""The unit, the image and the chart in an emulated Debian: `make soak-hosts`. See tests/README.md.

`disks` builds a guest's disk, and `product` the wheel and the image for it. `steps` caches both. `guest` boots the
disk, and controls it through `agent`. Every test here has the marks `soak` and `needs_qemu`.
"""
