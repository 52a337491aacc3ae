"""The steps, topics and callbacks of the saga that the tests declare."""

from tallymq import Retry, Step

HOUR_S = 3_601
ONCE = Retry(1, "1s")
REPLIES = "shop.order.replies"


def step(topic, **options):
    return Step(topic, **{"group": "stock", "compensate": f"{topic}.undo", **options})


async def awaiting(_saga, _db):
    pass
