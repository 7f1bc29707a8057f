"""Write and read the reason of a dead letter. Service Bus records no attempts or time for it."""

import re
from dataclasses import dataclass
from datetime import UTC, datetime

from azure.servicebus import ServiceBusReceivedMessage

from postroom._internal.store_clock import store_now
from postroom.brokers.servicebus.mapping import DEAD_LETTER_PROPERTIES, properties_of
from postroom.errors import printable

REASON = "RejectedByPostroom"
"""The `DeadLetterReason`; the error is in the description."""
_MAX_ERROR = 2000
"""The service allows 4,096 UTF-16 code units."""
_DESCRIPTION = re.compile(r"(.*) \(attempt ([0-9]{1,9}), at ([0-9T:.+-]{25,32})\)", re.DOTALL)


@dataclass(frozen=True, slots=True)
class Rejection:
    """Why and when a message became a dead letter."""

    reason: str
    attempts: int
    at: datetime


def description(error: str, attempts: int) -> str:
    """Return the `DeadLetterErrorDescription` for a message that is rejected now."""
    return f"{printable(error)[:_MAX_ERROR]} (attempt {attempts}, at {store_now().isoformat()})"


def rejection_of(raw: ServiceBusReceivedMessage) -> Rejection:
    """Read a dead letter. If Postroom did not reject it, its time is when it was enqueued."""
    reason, text = (properties_of(raw).get(name, "") for name in DEAD_LETTER_PROPERTIES)
    if reason == REASON and (ours := _DESCRIPTION.fullmatch(text)):
        try:
            return Rejection(ours[1], int(ours[2]), datetime.fromisoformat(ours[3]).astimezone(UTC))
        except (ValueError, OverflowError):
            pass
    return Rejection(
        ": ".join(filter(None, (reason, text))) or "unknown",
        raw.delivery_count or 0,
        raw.enqueued_time_utc or store_now(),
    )
