"""Write and read the reason of a dead letter. Service Bus records no attempts or time for it."""

import re
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime

from azure.servicebus import ServiceBusReceivedMessage

from postroom._internal.printable import printable
from postroom._internal.store_clock import store_now
from postroom.broker import DeadLetter
from postroom.brokers.servicebus.mapping import DEAD_LETTER_PROPERTIES, decode, properties_of
from postroom.brokers.servicebus.names import Source

REASON = "RejectedByPostroom"
"""The `DeadLetterReason`; the error is in the description."""
_MAX_ERROR = 2000
"""The service allows 4,096 UTF-16 code units."""
_DESCRIPTION = re.compile(r"(.*) \(attempt ([0-9]{1,9}), at ([0-9T:.+-]{25,32})\)", re.DOTALL)


def description(error: str, attempts: int) -> str:
    """Return the `DeadLetterErrorDescription` for a message that is rejected now."""
    return f"{printable(error)[:_MAX_ERROR]} (attempt {attempts}, at {store_now().isoformat()})"


def letter_of(raw: ServiceBusReceivedMessage, source: Source, position: int) -> DeadLetter:
    """Read a dead letter. If Postroom did not reject it, its time is when it was enqueued."""
    reason, text = (properties_of(raw).get(name, "") for name in DEAD_LETTER_PROPERTIES)
    letter = DeadLetter(
        group=source.group,
        position=position,
        message=decode(raw, source.topic),
        reason=": ".join(filter(None, (reason, text))) or "unknown",
        attempts=raw.delivery_count or 0,
        died_at=raw.enqueued_time_utc or store_now(),
    )
    if reason == REASON and (ours := _DESCRIPTION.fullmatch(text)):
        with suppress(ValueError, OverflowError):
            died_at = datetime.fromisoformat(ours[3]).astimezone(UTC)
            return replace(letter, reason=ours[1], attempts=int(ours[2]), died_at=died_at)
    return letter
