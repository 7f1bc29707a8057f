"""An event class with a given codec, and a consumer that records its events."""

from dataclasses import dataclass

from postroom import Source, events, message
from postroom.codecs import encode
from tests.consumer.conftest import SHORT
from tests.support.foreign_messages import bare_consumer, until


def report_class(codec, **options):
    @message("recipes.report", topic="reports", codec=codec, **options)
    @dataclass
    class Report:
        customer: str = ""
        text: str = ""

    return Report


async def handled_customers(billing, report, messages, **options):
    """Consume until each message is handled or dead, and return the customers of the handled."""
    customers = []
    consumer = bare_consumer(billing, source=Source(), probe=SHORT.backoff, **options)
    consumer.on(report)(lambda event: customers.append(event.customer))
    await billing.publish(*map(encode, messages))
    finished = until(billing, events.Committed | events.DeadLettered, len(messages))
    await billing.consume(consumer, until=finished)
    return customers


def errors_of(billing, kind):
    return [event.error for event in billing.events if isinstance(event, kind)]
