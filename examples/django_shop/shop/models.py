"""Orders and invoices."""

from django.db import models


class Order(models.Model):
    """Written by the web process."""

    cents = models.PositiveIntegerField()

    def __str__(self) -> str:
        """Name the order."""
        return f"order {self.pk}"


class Invoice(models.Model):
    """Written by the consumer."""

    order = models.ForeignKey(Order, on_delete=models.PROTECT)
    cents = models.PositiveIntegerField()

    def __str__(self) -> str:
        """Name the invoice."""
        return f"invoice {self.pk}"
