"""A slow link between two machines of a `Network`. It delays packets itself, because not every kernel has netem."""

import asyncio
import fcntl
import os
import struct
import threading

from tests.support.network import run

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000


class LongDistance:
    """Routes the traffic between two machines through TUN devices. While `is_cut`, it drops every packet."""

    def __init__(self, network, first, second, round_trip_s):
        self.is_cut = False
        self._delay_s = round_trip_s / 2
        self._loop = asyncio.new_event_loop()
        ends = _device(network, first, second), _device(network, second, first)
        for near, far in (ends, ends[::-1]):
            self._loop.add_reader(near, self._forward, near, far)
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    def _forward(self, near, far):
        packet = os.read(near, 1 << 16)
        if not self.is_cut:
            self._loop.call_later(self._delay_s, os.write, far, packet)


def _device(network, name, other):
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"wan", IFF_TUN | IFF_NO_PI))
    run("ip", "link", "set", "wan", "netns", name)
    run("ip", "-n", name, "link", "set", "wan", "up")
    run("ip", "-n", name, "route", "add", network.addresses[other], "dev", "wan", "src", network.addresses[name])
    return device
