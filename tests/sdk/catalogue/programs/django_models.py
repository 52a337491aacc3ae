"""The models of the Django programs. This module can be imported only once Django is set up."""

from django.db import models


class Account(models.Model):
    id = models.IntegerField(primary_key=True)
    balance = models.IntegerField()

    class Meta:
        app_label = "catalogue"
        db_table = "account"


class Entry(models.Model):
    account = models.IntegerField()
    amount = models.IntegerField()

    class Meta:
        app_label = "catalogue"
        db_table = "entry"


class Invoice(models.Model):
    class Meta:
        app_label = "catalogue"
        db_table = "invoice"
