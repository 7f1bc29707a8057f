"""Place an order, and look up its invoices."""

from django.db import transaction
from django.http import HttpRequest, JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST

from postroom.integrations.django import put
from shop.events import OrderPlaced
from shop.models import Invoice, Order


@require_POST
def place_order(request: HttpRequest) -> JsonResponse:
    """Commit an order together with its message."""
    cents = request.POST.get("cents", "")
    if not cents.isdecimal():
        return JsonResponse({"error": "cents must be a whole number"}, status=400)
    with transaction.atomic():
        order = Order.objects.create(cents=int(cents))
        put(OrderPlaced(order.pk, order.cents))
    return JsonResponse({"order": order.pk}, status=201)


def invoices(_request: HttpRequest) -> JsonResponse:
    """List the invoices that the consumer has written."""
    return JsonResponse({"invoices": list(Invoice.objects.values("order", "cents"))})


urlpatterns = [path("orders", place_order), path("invoices", invoices)]
