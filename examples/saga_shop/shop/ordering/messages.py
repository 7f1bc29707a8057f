"""The message that ordering sends to itself."""

from dataclasses import dataclass

from postroom import message


@message("ordering.deadline-passed", key="order_id")
@dataclass(frozen=True)
class DeadlinePassed:
    """Scheduled with every order; it also arrives for orders that have ended."""

    order_id: str
