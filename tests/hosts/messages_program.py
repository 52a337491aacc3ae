"""Runs in the guest: `publish PREFIX` publishes until the power fails, and `read` prints what the node has.

Each prints the names of its messages, one on a line. The publisher does so once the node has acknowledged them.
"""

import itertools
import os
import sys
import threading

from tallymq import Tally

TOPIC = "payments"
PUBLISHERS = 8
PADDING_BYTES = 8_000
IDLE_S = 10


def publish(tally, prefix):
    for number in itertools.count():
        name = f"{prefix}-{number}\n".encode()
        tally.publish(TOPIC, name + os.urandom(PADDING_BYTES))
        os.write(sys.stdout.fileno(), name)


def main():
    with Tally("tally://localhost") as tally:
        if sys.argv[1] == "read":
            for message in tally.receive(TOPIC, group="auditor", idle_timeout_s=IDLE_S):
                print(bytes(message.body).partition(b"\n")[0].decode())
                message.ack()
            return
        tally.declare_topic(TOPIC)
        threads = [threading.Thread(target=publish, args=(tally, f"{sys.argv[2]}-{n}")) for n in range(PUBLISHERS)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()


if __name__ == "__main__":
    main()
