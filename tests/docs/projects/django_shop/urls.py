"""The shop's only view."""

from django.http import HttpResponse
from django.urls import path

from .models import Item, Order


def order(request, item_id):
    item = Item.objects.get(id=item_id)
    if item.stock < 1:
        return HttpResponse("sold out", status=409)
    item.stock -= 1
    item.save()
    Order.objects.create(item=item)
    return HttpResponse()


urlpatterns = [path("items/<int:item_id>/orders", order)]
