from django.db import models


class Order(models.Model):
    amount = models.IntegerField()


class Charge(models.Model):
    order_id = models.BigIntegerField()
