from celery import shared_task

from shop.models import Charge
from tallymq.celery import InboxTask


@shared_task(base=InboxTask)
def charge(order_id: int) -> None:
    Charge.objects.create(order_id=order_id)
