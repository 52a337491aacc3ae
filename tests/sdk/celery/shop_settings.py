"""The settings of examples/celery, with the overrides in SHOP_SETTINGS."""

import json
import os

from shop.settings import *  # noqa: F403
from shop.settings import DATABASES, TALLYMQ

_given = json.loads(os.environ["SHOP_SETTINGS"])
TALLYMQ.update(_given["tallymq"])
CELERY_BROKER_TRANSPORT_OPTIONS = _given["options"]
DATABASES.update(_given.get("databases", {}))
