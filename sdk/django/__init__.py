"""TallyMQ for Django. Add "tallymq.django" to INSTALLED_APPS and a TALLYMQ dict to the settings (see `tally`).

`tasks` is a backend for Django's tasks framework, and `sagas` starts sagas in Django's transactions. The other modules
implement this package:

- `client` builds the process's client from the settings. `apps`, `management`, `migrations` and `operations` add the
  system checks, the worker command and the tables.
- `transactions` sends messages with a commit. It learns of savepoints from `savepoints`, of a hidden rollback from
  `undone`, and of on_commit callbacks from `commit_hooks`.
- `adapter` and `sources` give Django's connections to handlers and checks. `other_threads` keeps a handler's work on
  the handler's connection.

Example:
    with atomic():  # in place of django.db.transaction.atomic
        Account.objects.filter(pk="lilei").update(balance=F("balance") - 100)
        publish("transfers", {"to": "hanmeimei", "amount": 100}, key="hanmeimei")

    @consumer("transfers", group="bank-b")  # in an app's consumers.py; `manage.py tallymq_worker` runs it
    def credit(message: Message, db: BaseDatabaseWrapper) -> None: ...
"""

from tallymq.django.client import consumer, tally
from tallymq.django.sagas import saga
from tallymq.django.transactions import Sent, atomic, publish

__all__ = ["Sent", "atomic", "consumer", "publish", "saga", "tally"]
