"""Entry point of `tallymqd`. Handles signals during the imports, and explains a missing server dependency."""

import gc
import platform
import signal
import sys

from tallymq._base.process_one import defer_sigterm


def main() -> int:
    """Run the server program; return its exit code."""
    if platform.system() == "Windows":
        sys.stderr.write("tallymqd: the server does not run on Windows; run it in WSL 2 or a Linux container\n")
        return 1
    # Before the imports, which take most of a start. A reload may follow `systemctl start` at once.
    if "--check" not in sys.argv:
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
    defer_sigterm()
    try:
        # Imports make many objects and little garbage. Collecting meanwhile would take a tenth of the start.
        gc.disable()
        from tallymq.service.__main__ import main as serve

        gc.freeze()
        gc.enable()
        # Inside the block, because the program imports the storage engine only for a node.
        return serve()
    except ModuleNotFoundError as error:
        missing = error.name or ""
        if missing.partition(".")[0] == "tallymq":
            raise
        sys.stderr.write(
            f"tallymqd: {missing} is not installed, a server needs more than a client: "
            "install TallyMQ's wheel with the extra [server], or in a clone run pip install '.[server]'\n"
        )
        return 1


if __name__ == "__main__":
    sys.exit(main())
