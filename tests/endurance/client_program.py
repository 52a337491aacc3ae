"""The long-lived SDK process of the endurance run. It reads its `Site` from stdin, and ends when stdin closes."""

import json
import logging
import os
import sys

from tests.endurance import limits


def main() -> None:
    limits.shrink(limits.CLIENT)
    from tests.endurance.activities import Activities, Site
    from tests.endurance.load import Load
    from tests.endurance.visitors import Visitors

    logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s %(message)s")
    site = Site(**json.loads(sys.stdin.readline()))
    activities = Activities(site)
    load = Load(site, activities)
    load.start()
    Visitors(site, activities, load.shop).start()
    activities.start_reporting()
    sys.stdin.read()
    os._exit(0)


if __name__ == "__main__":
    main()
