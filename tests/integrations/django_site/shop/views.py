from asgiref.sync import sync_to_async
from django.db import transaction
from django.http import HttpResponse
from django.urls import path

from postroom.integrations.django import put
from shop.billing import Placed


def place(request):
    put(Placed("sync"))
    if "fail" in request.GET:
        raise ZeroDivisionError
    return HttpResponse()


@transaction.non_atomic_requests
async def place_async(request):
    if "direct" in request.GET:
        put(Placed("async"))
    await sync_to_async(transaction.atomic(lambda: put(Placed("async"))))()
    return HttpResponse()


urlpatterns = [path("place", place), path("place-async", place_async)]
