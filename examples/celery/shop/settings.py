import os

INSTALLED_APPS = ["shop", "tallymq.django"]

CELERY_BROKER_URL = os.environ.get("TALLY", "tally://localhost:7070")
TALLYMQ = {"URL": CELERY_BROKER_URL, "SERVICE": "shop"}

SECRET_KEY = "only for this example"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": os.environ.get("SHOP_DATABASE", "shop.db"),
        "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 20},
    }
}
