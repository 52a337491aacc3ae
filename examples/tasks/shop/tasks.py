"""Place an order with: python manage.py shell -c "from shop.tasks import *; print(place_order(100))"."""

from datetime import timedelta

from django.db import transaction
from django.db.models import F
from django.tasks import task
from django.utils import timezone

from shop.models import Order


@task
def award_points(order_id: int) -> int:
    Order.objects.filter(pk=order_id).update(points=F("points") + F("amount") / 10)
    return Order.objects.get(pk=order_id).points


@transaction.atomic
def place_order(amount: int) -> str:
    order = Order.objects.create(amount=amount)
    return award_points.enqueue(order.pk).id


@task(queue_name="mail", priority=10)
async def ask_for_review(order_id: int) -> None:
    order = await Order.objects.aget(pk=order_id)
    print(f"How was your order of {order.amount}?")


def schedule_review(order_id: int) -> None:
    ask_for_review.using(run_after=timezone.now() + timedelta(days=3)).enqueue(order_id)
