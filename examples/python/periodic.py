"""One job an hour, however many processes run this: `periodic.py tally://localhost:7070`."""

import logging
import threading
import time

from tallymq import Message, Tally, TallyError

log = logging.getLogger(__name__)


def schedule(tally: Tally, topic: str, period_s: int) -> None:
    while True:
        start = int(time.time()) // period_s * period_s
        try:
            tally.publish(topic, {"start": start}, request_id=f"{topic}-{start}")
        except TallyError as error:
            log.warning("The period %d of %s is not scheduled yet: %s", start, topic, error)
            time.sleep(1)
        else:
            time.sleep(max(0, start + period_s - time.time()))


def work(tally: Tally, period_s: int = 3600) -> None:
    tally.declare_topic("reports", dedup_window="1d")  # longer than the period

    @tally.consumer("reports", group="reporters")
    def report(message: Message) -> None:
        print(message.json()["start"], flush=True)

    threading.Thread(target=schedule, args=(tally, "reports", period_s), daemon=True).start()
    tally.run()


if __name__ == "__main__":
    import sys

    work(Tally(sys.argv[1]))
