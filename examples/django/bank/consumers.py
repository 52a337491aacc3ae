from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import F

from bank.models import Account
from tallymq import Message, Reject, Retry
from tallymq.django import consumer


@consumer("transfers", ordered="key", retry=Retry(16, "1s..5m"))
def credit(message: Message, db: BaseDatabaseWrapper) -> None:
    to, amount = message.json()["to"], message.json()["amount"]
    if Account.objects.filter(pk=to).update(balance=F("balance") + amount) == 0:
        raise Reject("no such account")
