from shop.settings import *  # noqa: F403

CELERY_BROKER_URL = "tally+memory://shop"
CELERY_TASK_ALWAYS_EAGER = True
TALLYMQ = {"URL": "memory://shop", "SERVICE": "shop"}
