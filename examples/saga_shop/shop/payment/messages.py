"""The contract of payment: its commands and their replies."""

from dataclasses import dataclass

from postroom import message


@message("payment.charge", key="order_id")
@dataclass(frozen=True)
class ChargePayment:
    """Answered by `PaymentCharged` or `PaymentDeclined`."""

    order_id: str
    customer: str
    cents: int


@message("payment.charged", key="order_id")
@dataclass(frozen=True)
class PaymentCharged:
    """The customer has paid."""

    order_id: str


@message("payment.declined", key="order_id")
@dataclass(frozen=True)
class PaymentDeclined:
    """Nothing was charged."""

    order_id: str


@message("payment.refund", key="order_id")
@dataclass(frozen=True)
class RefundPayment:
    """Undoes `PaymentCharged`; answered by `PaymentRefunded`."""

    order_id: str


@message("payment.refunded", key="order_id")
@dataclass(frozen=True)
class PaymentRefunded:
    """The customer has the money back."""

    order_id: str
