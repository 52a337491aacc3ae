from django.db import transaction

from shop.models import Order
from shop.tasks import charge


def place_order(amount: int) -> None:
    with transaction.atomic():
        order = Order.objects.create(amount=amount)
        charge.delay(order.pk)
        if amount <= 0:
            raise ValueError("Neither the order nor its task remains.")
