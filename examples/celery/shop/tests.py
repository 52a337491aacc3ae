from django.test import TestCase

from shop.models import Charge
from shop.orders import place_order


class OrderTests(TestCase):
    def test_an_order_is_charged(self) -> None:
        place_order(100)
        assert Charge.objects.count() == 1
