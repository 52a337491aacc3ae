"""`tallymqd` in an interpreter that offers what CPython offers on macOS. It records each F_FULLFSYNC in `SYNCED`."""

import errno
import fcntl
import os
import resource
import sys
from pathlib import Path

F_FULLFSYNC, F_NOCACHE, F_PREALLOCATE = 51, 48, 42
linux_fsync, linux_fcntl, linux_open = os.fsync, fcntl.fcntl, os.open


def macos_fcntl(descriptor, command, argument=0):
    if command == F_FULLFSYNC:
        with Path(os.environ["SYNCED"]).open("a") as record:
            record.write(f"{Path(f'/proc/self/fd/{descriptor}').readlink()}\n")
        return linux_fsync(descriptor)
    return 0 if command in (F_NOCACHE, F_PREALLOCATE) else linux_fcntl(descriptor, command, argument)


def macos_open(path, *arguments, **options):
    if str(path).startswith("/proc/"):
        raise FileNotFoundError(path)
    return linux_open(path, *arguments, **options)


def macos_setrlimit(_resource, limits):
    if limits[0] > 10_240:
        raise ValueError("current limit exceeds maximum limit")


def main():
    del errno.EREMOTEIO, errno.EUCLEAN
    del os.fdatasync, os.posix_fallocate, os.posix_fadvise, os.POSIX_FADV_DONTNEED, os.O_DIRECT
    del os.sched_getaffinity, os.pipe2, os.eventfd, os.pwritev, os.preadv
    os.process_cpu_count = os.cpu_count
    del os.fsync  # macOS has it, but it is not durable there: any use is a fault.
    fcntl.F_FULLFSYNC, fcntl.F_NOCACHE, fcntl.fcntl, os.open = F_FULLFSYNC, F_NOCACHE, macos_fcntl, macos_open
    resource.getrlimit, resource.setrlimit = lambda _: (256, resource.RLIM_INFINITY), macos_setrlimit
    from tallymq.service.entry import main as serve

    return serve()


if __name__ == "__main__":
    sys.exit(main())
