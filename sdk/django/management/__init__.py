"""TallyMQ's additions to `manage.py`."""
