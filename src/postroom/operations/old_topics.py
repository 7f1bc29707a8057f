"""Find the messages that keep a topic which a consumer has exchanged for another."""

from collections.abc import AsyncIterator, Sequence
from datetime import datetime

from postroom.checks.finding import Finding
from postroom.checks.routes import unsent_rows
from postroom.consumer import Consumer
from postroom.consumer.records import declared_record
from postroom.message import Entry, State
from postroom.operations.groups import has_handler, published_topic
from postroom.operations.sources import Sources
from postroom.store.consumers import FOREVER, NEVER, ConsumerRecord, consumer_record


def left_topics(consumer: Consumer, record: ConsumerRecord) -> dict[tuple[str, str], str]:
    """Return the topic that has replaced each pair of a type and a topic that it no longer has."""
    first: dict[tuple[str, str], datetime] = {}
    for period in record.subscriptions:
        first.setdefault((period.type, period.topic or ""), period.since or NEVER)
    declared = declared_record(consumer, None).subscriptions
    current = [(each.type, each.topic or "") for each in declared]
    return {
        former: pair[1]
        for former in first.keys() - current
        for pair in current
        if pair[0] == former[0] and first.get(pair, FOREVER) > first[former]
    }


async def unsent_to_old_topics(sources: Sources, rows: Sequence[Entry]) -> AsyncIterator[Finding]:
    """Yield a finding for each old topic among these unsent rows and the dead ones."""
    postroom = sources.postroom
    rows = [*rows, *await unsent_rows(sources.main.store, postroom.routes, [State.DEAD])]
    kinds = sorted({(row.route, row.message.topic, row.message.type) for row in rows})
    for consumer in sources.consumers if kinds else ():
        left = left_topics(consumer, await consumer_record(consumer.store, consumer.name))
        for route, topic, kind in kinds:
            current = left.get(
                (kind, published_topic(postroom, postroom.routes.named(route), topic))
            )
            if current and not has_handler(postroom, consumer, route, topic, kind):
                yield Finding(
                    about=f"route {route}",
                    problem=f"unsent messages of {kind} have the topic {topic}, but the type now "
                    f"comes from {current}, so {consumer.name} would miss them",
                    fix="until they are handled, register each handler of it twice, with "
                    f'topic="{topic}" and topic="{current}"; see '
                    "docs/guides/changing.md#change-a-topic",
                    severity="warning",
                )
