"""Tell whether a consumer reads a document's channel, without asking a broker."""

import re
from dataclasses import replace
from itertools import filterfalse

from postroom._internal.patterns import is_pattern
from postroom.consumer import Consumer
from postroom.consumer.derived import subscribes_to
from postroom.operations.contracts.contract import Contract
from postroom.operations.contracts.document import ANY_OUTBOX
from postroom.operations.groups import reads_destination

_DRIVERS = ("nats", "sqs", "servicebus")
"""Those with rules of their own for a stream or a queue; a check in CI has no broker to ask."""
_OWN_PREFIX = "postroom"
"""An exchange, queue or stream with such a name may be part of Postroom's own topology."""


def with_parameters(consumer: Consumer, contract: Contract) -> list[Contract]:
    """Fill a topic's tenant or other parameters with the values that the consumer reads."""
    template = contract.template
    topics = []
    if template.topic.startswith(ANY_OUTBOX):
        rest = template.topic.removeprefix(ANY_OUTBOX)
        candidates = (name.partition(".")[0] + rest for name in consumer.topics)
        topics = [name for name in candidates if subscribes_to(consumer, name)][:1]
    elif contract.is_foreign:
        pattern = "[^./]+".join(map(re.escape, re.split(r"(?:\{[^{}]+\})+", template.topic)))
        topics = [
            name for name in filterfalse(is_pattern, consumer.topics) if re.fullmatch(pattern, name)
        ]
    is_untyped = contract.is_foreign and template.type == template.topic
    return [
        contract._replace(
            template=replace(template, topic=topic, type=topic if is_untyped else template.type)
        )
        for topic in topics or [template.topic]
    ]


def reads_channel(consumer: Consumer, contract: Contract) -> bool | None:
    """Return whether the consumer reads the channel; None if only the broker knows."""
    message = contract.template
    source, destination = consumer.source, contract.route.destination
    named = [name for name in (source.queue, source.stream, *source.exchanges) if name]
    if contract.is_foreign and bool(destination) != bool(named):
        is_named = message.topic in {*named, *source.topics}
        return False if destination else is_named or None
    if destination and named:
        answers = {reads_destination(consumer, destination, message, name) for name in _DRIVERS}
        if destination.stream and source.topics:  # NATS also filters by these subjects
            return answers == {True}
        return True in answers or (None if None in answers else False)
    if destination:
        name = destination.name_for(message.type, message.topic)
        may_be_read = (
            name.startswith(_OWN_PREFIX) or source.group or destination.queue == message.topic
        )
        return None if may_be_read else False
    if source.queue or any(name.lower().startswith(_OWN_PREFIX) for name in named):
        return None
    return not named and subscribes_to(consumer, message.topic)


def sources_of(consumer: Consumer) -> str:
    """Return what the consumer reads, for an error."""
    source = consumer.source
    topics = ", ".join(consumer.topics)
    if isinstance(source.exchanges, dict):
        return f"the exchanges {source.exchanges}"
    for kind, name in (("exchange", ", ".join(source.exchanges)), ("stream", source.stream)):
        if name:
            return f"{topics} of the {kind} {name}"
    return f"the queue {source.queue}" if source.queue else f"the topics {topics}"


def address_of(contract: Contract) -> str:
    """Return where the message is sent, for an error."""
    topic = f"the topic {contract.template.topic}"
    for kind in ("exchange", "queue", "stream"):
        if (name := getattr(contract.route, kind)) is not None:
            return f"the {kind} {name}" if kind == "queue" else f"{topic} of the {kind} {name}"
    return topic
