"""The shop's models."""

from django.db import models


class Item(models.Model):
    stock = models.IntegerField()


class Order(models.Model):
    item = models.ForeignKey(Item, models.CASCADE)
