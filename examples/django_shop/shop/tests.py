"""From the request to the invoice, without a relay or a broker."""

from django.test import TestCase

from postroom.integrations.django.testing import deliver, outbox_messages
from shop.consumers import billing


class OrderTests(TestCase):
    """Placing orders."""

    def test_order_is_billed_once(self) -> None:
        """A message that arrives twice has one effect."""
        order = self.client.post("/orders", {"cents": 990}).json()["order"]
        (message,) = outbox_messages()

        deliver(billing, message, message)

        self.assertEqual(  # noqa: PT009
            self.client.get("/invoices").json(), {"invoices": [{"order": order, "cents": 990}]}
        )
