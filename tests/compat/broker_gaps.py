"""Lose messages on each broker that shows gaps, and read what the group keeps there about them.

A group reads two messages, five more arrive, and the broker deletes all but the last.
A gap's `log` is a stored format too: a cleared gap would open again under another name.
Values that the server chooses have placeholders in a recording.
"""

import asyncio
import json
from contextlib import closing
from datetime import timedelta
from hashlib import sha256
from uuid import uuid4

import confluent_kafka
from confluent_kafka.admin import AdminClient

from tests.compat import data, wire
from tests.compat.recordings import plain
from tests.compat.wire import HANG
from tests.compat.wire_site import GROUP, PLACEHOLDER

READ, UNREAD = 2, 5


class Kafka(wire.Kafka):
    """The group's offset shows the gap, and its metadata names the topic that it belongs to."""

    async def placeholders(self):
        admin = AdminClient(self.config)
        topics = admin.describe_topics(confluent_kafka.TopicCollection([self.topic]))
        return {"TOPIC_ID": str(topics[self.topic].result(HANG).topic_id)}

    def group(self):
        return closing(confluent_kafka.Consumer(self.config | {"group.id": f"{self.name}-{GROUP}"}))

    async def lose(self, broker):
        await publish(self, broker, UNREAD)
        admin = AdminClient(self.config)
        first_kept = confluent_kafka.TopicPartition(self.topic, 0, READ + UNREAD - 1)
        for future in admin.delete_records([first_kept]).values():
            future.result(HANG)

    async def kept(self):
        with self.group() as client:
            (commit,) = client.committed([confluent_kafka.TopicPartition(self.topic, 0)], HANG)
        return {"offset": commit.offset, "metadata": commit.metadata}

    async def lose_as_released(self, broker, kept):
        commit = confluent_kafka.TopicPartition(self.topic, 0, kept["offset"], kept["metadata"])
        with self.group() as client:
            client.commit(offsets=[commit], asynchronous=False)
        await self.lose(broker)


class Nats(wire.Nats):
    """A purge moves the group's consumer, so only its checkpoint shows the gap."""

    @property
    def checkpoint(self):
        return f"{self.name}-tries.{GROUP}.checkpoint"

    async def placeholders(self):
        async with self.streams.client() as client:
            stream, consumer = [
                json.loads((await client.request(f"$JS.API.{request}", timeout=HANG)).data)
                for request in (f"STREAM.INFO.{self.name}", f"CONSUMER.INFO.{self.name}.{GROUP}")
            ]
        digest = sha256(consumer["created"].encode()).hexdigest()[:16]
        return {"CREATED": stream["created"], "DIGEST": digest}

    async def lose(self, broker):
        await publish(self, broker, UNREAD)
        async with self.streams.jetstream() as context:
            await context.purge_stream(self.name, keep=1)

    async def kept(self):
        async with self.streams.jetstream() as context:
            stored = await context.get_last_msg(f"{self.name}-tries", self.checkpoint)
        return json.loads(stored.data)

    async def lose_as_released(self, broker, kept):
        async with self.streams.jetstream() as context:
            subscription = await context.pull_subscribe_bind(durable=GROUP, stream=self.name)
            for _ in range(READ):
                (message,) = await subscription.fetch(1, HANG)
                await message.ack_sync(HANG)
            await context.publish(self.checkpoint, json.dumps(kept).encode(), HANG)
        await self.lose(broker)


class Redis(wire.Redis):
    """The group reads past the gap, so only its note shows it."""

    @property
    def note(self):
        return f"{self.name}.gap:{GROUP}:{self.topic}"

    @property
    def stream(self):
        return f"{self.name}:{self.topic}"

    async def placeholders(self):
        ((last_id, _),) = self.client.xrevrange(self.stream, count=1)
        return {"LAST_READ": last_id.decode()}

    async def lose(self, broker):
        await publish(self, broker, UNREAD)
        self.client.xtrim(self.stream, 1, approximate=False)
        # The note stays until the consumer has recorded it, which this one never does.
        broker.report_gaps(GROUP, lambda _gap: asyncio.Event().wait())
        await acknowledge(self, broker, 1)

    async def kept(self):
        return self.client.get(self.note).decode()

    async def lose_as_released(self, _broker, kept):
        self.client.set(self.note, kept)


SITES = {"kafka": Kafka, "nats": Nats, "redis": Redis}


async def publish(site, broker, count):
    messages = [data.message("unread", id=uuid4().hex, topic=site.topic) for _ in range(count)]
    assert not any(await broker.publish(messages, timeout=timedelta(seconds=HANG)))


async def acknowledge(site, broker, count):
    async with broker.subscribe([site.topic], group=GROUP, prefetch=count) as deliveries:
        for _ in range(count):
            await (await anext(deliveries)).ack()


async def start(site, broker):
    """Publish the messages that the group reads; return the value of each placeholder."""
    await publish(site, broker, READ)
    return {PLACEHOLDER: site.name} | await site.placeholders()


def replaced(value, replacements):
    text = json.dumps(plain(value))
    for old, new in replacements.items():
        text = text.replace(old, new)
    return json.loads(text)


async def shown_gaps(site, broker):
    is_kafka = isinstance(site, Kafka)  # it cannot list its groups
    queues = await (broker.backlog({GROUP: [site.topic]}) if is_kafka else broker.queues())
    return [gap for queue in queues for gap in queue.gaps]


async def _not_expected(gap):
    raise AssertionError(f"nothing is lost yet, but the broker reports {gap}")


async def record(kind, url):
    """Return what the group keeps in the broker, and the gaps that the broker then shows."""
    async with wire.connected(SITES[kind], url) as (site, broker):
        values = await start(site, broker)
        broker.report_gaps(GROUP, _not_expected)
        await acknowledge(site, broker, READ)
        await site.lose(broker)
        recording = {"kept": await site.kept(), "gaps": await shown_gaps(site, broker)}
        assert [gap.count for gap in recording["gaps"]] == [UNREAD - 1]
        return replaced(recording, {value: name for name, value in values.items()})
