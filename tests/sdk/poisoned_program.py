"""A worker that one message kills. Arguments: url, the file of handled messages, topics."""

import os
import signal
import sys
import threading

from tallymq import Message, Retry, Tally


def main() -> None:
    url, notes, *topics = sys.argv[1:]
    tally = Tally(url)

    def handle(message: Message) -> None:
        # Long enough for the other messages to be in flight when the poison message kills the process.
        threading.Event().wait(0.05 if message.text() == "poison" else 0.1)
        if message.text() == "poison":
            os.kill(os.getpid(), signal.SIGKILL)
        with open(notes, "a") as file:
            file.write(f"{message.text()}\n")

    for topic in topics:
        tally.consumer(topic, group="workers", lease_s=2, retry=Retry(1))(handle)
    tally.run()


if __name__ == "__main__":
    main()
