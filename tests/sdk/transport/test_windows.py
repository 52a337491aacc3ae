"""What differs on Windows, imitated here: a socket is no file, and a network error has another `errno`."""

import errno
import os
import socket
import stat

import pytest

from tallymq._transport import http2
from tallymq._transport.channel import Channels
from tests.support.sdk.channels import protocol_of
from tests.support.sdk.fake_nodes import Knowing, serving
from tests.support.waiting import DEADLINE_S


@pytest.fixture
def sockets_are_no_files(monkeypatch):
    real_fstat = os.fstat

    def fstat(descriptor):
        found = real_fstat(descriptor)
        if stat.S_ISSOCK(found.st_mode):
            raise OSError(errno.EBADF, "Bad file descriptor")
        return found

    monkeypatch.setattr(os, "fstat", fstat)


@pytest.mark.usefixtures("sockets_are_no_files")
async def test_a_socket_that_is_no_file_gets_tcp_keepalive():
    channels = Channels(None)
    async with serving(Knowing({})) as address:
        assert not await channels.of(address).why_unreachable(DEADLINE_S)
        protocol = protocol_of(channels.of(address))
        assert protocol._transport.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert channels.of(address)._channel.live == {protocol}
        channels.close()
        await channels.wait_closed()


def from_windows(kind, code, text):
    error = kind(errno.EINVAL, text)
    error.winerror = code
    return error


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (from_windows(ConnectionRefusedError, 1225, "The remote computer refused"), "connection refused"),
        (from_windows(OSError, 1231, "The network cannot be reached"), "the network cannot be reached"),
        (OSError(errno.EHOSTUNREACH, "Connect call failed"), "no route to host"),
        (TimeoutError(), "no answer"),
    ],
)
def test_a_failed_connection_is_named_by_its_cause(error, reason):
    assert http2._reason_of(error) == reason
