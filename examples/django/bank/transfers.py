from django.db.models import F

from bank.models import Account
from tallymq.django import atomic, publish


@atomic
def transfer(amount: int) -> None:
    if Account.objects.filter(pk="lilei").update(balance=F("balance") - amount) == 0:
        raise LookupError("no such account")
    publish("transfers", {"to": "hanmeimei", "amount": amount}, key="hanmeimei")
